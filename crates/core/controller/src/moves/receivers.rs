//! The *receivers* of an address: the hosts at which its clients may still arrive. Commands check
//! them before they stop a host.
//!
//! The agreed owner is not the only receiver. A provider may route the clients to a former
//! owner long after the cluster has stopped waiting, and even after its API shows the new route.

use super::names;
use super::provider_calls::{self, Route};
use crate::evidence::view::View;
use crate::report::OutsideView;
use std::collections::BTreeSet;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{NodeId, Outcome};

/// Returns the nodes at which clients of an address may arrive, now or without a further decision.
pub(crate) fn of(view: &View<'_>, ip: &FloatingIpSpec) -> BTreeSet<NodeId> {
    let mut nodes = by_route(view, ip);
    nodes.extend(names::cached_nodes(view, ip));
    nodes
}

/// Like [`of`], for clients without a cached address.
pub(super) fn by_route(view: &View<'_>, ip: &FloatingIpSpec) -> BTreeSet<NodeId> {
    // An automatic closure may end at any time.
    if view.state.closure(&ip.name).is_some_and(|it| it.is_manual) {
        return BTreeSet::new();
    }

    let mut nodes = BTreeSet::new();
    nodes.extend(view.owner(&ip.name).map(|owner| owner.node));
    if let Some(operation) = view.operation(&ip.name) {
        nodes.insert(operation.target);
        nodes.extend(operation.from.as_ref().map(|from| from.node));
    }

    if ip.reach().needs_calls() {
        nodes.extend(provider_calls::receiver(view, ip));
        nodes.extend(responders(view, ip));
        let is_unsettled = provider_calls::route(view, &ip.name) == Route::Unsettled;
        if is_unsettled || names::points_elsewhere(view, ip) {
            nodes.extend(owner_before_unverified_move(view, ip));
        }
    }
    nodes
}

/// Returns the nodes that respond to the probes from outside.
fn responders(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<NodeId> {
    let results = view
        .heard_reports()
        .filter_map(|report| report.floating_ips.get(&ip.name)?.outside.as_ref());
    let responders = results.filter_map(|result| match result {
        OutsideView::Answered { node, .. } => Some(*node),
        OutsideView::Silent { .. } => None,
    });
    responders.collect()
}

fn owner_before_unverified_move(view: &View<'_>, ip: &FloatingIpSpec) -> Option<NodeId> {
    let made = view.state.move_to(&ip.name, view.owner(&ip.name)?)?;
    let (_, outcome) = made.ended?;
    let former = made.from.as_ref()?;
    (outcome == Outcome::Unverified).then_some(former.node)
}
