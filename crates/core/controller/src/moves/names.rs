//! The rules in which a name differs from a routed address (see `twinsite_model::spec::names`).
//!
//! Clients follow a changed record only as their caches expire. A needless change therefore costs
//! more than a short outage, and a former owner stays *cached* for one TTL.

use super::placement::RESTART_WAIT;
use super::provider_calls::{self, Route};
use crate::evidence::view::View;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NEW_RECORD_TTL};
use twinsite_model::{BootTime, DisabledRule, NodeId, Operation, Owner, Reason, Step};

/// Returns the time for which any fault must last before the records change. It covers the restart
/// of a node, with every timing profile.
pub(crate) fn delay(view: &View<'_>) -> Duration {
    view.timing.detection_time().max(RESTART_WAIT)
}

/// Returns the time until which a name waits for an owner that is gone for this reason, if that is
/// still to come.
pub(super) fn return_deadline(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: &Owner,
    reason: Reason,
) -> Option<BootTime> {
    let may_return = matches!(
        reason,
        Reason::OwnerSilent | Reason::OwnerStopped | Reason::OwnerReleased | Reason::OwnerRestarted
    );
    if !ip.reach().is_cached() || !may_return {
        return None;
    }

    let last_sign_of_life = view.silent_at(&ip.name, owner) - view.timing.lease;
    let until = last_sign_of_life + delay(view);
    DisabledRule::NameMovesAtOnce.hook((view.now < until).then_some(until), None)
}

/// Returns the time that clients need to follow a changed route. It is zero for an address.
pub(crate) fn ttl(view: &View<'_>, ip: &FloatingIpSpec) -> Duration {
    if !ip.reach().is_cached() {
        return Duration::ZERO;
    }
    provider_calls::newest(view, &ip.name).map_or(NEW_RECORD_TTL, |routing| routing.ttl)
}

/// Returns the nodes other than the owner whose addresses DNS caches may still have.
pub(crate) fn cached_nodes(view: &View<'_>, ip: &FloatingIpSpec) -> BTreeSet<NodeId> {
    if !ip.reach().is_cached() || DisabledRule::CachesIgnored.is_seeded() {
        return BTreeSet::new();
    }

    let ttl = ttl(view, ip);
    let mut nodes = BTreeSet::new();
    if let Some(seen) = view.leader_term.placement.names.get(&ip.name) {
        let recent = seen
            .left_at
            .iter()
            .filter(|(_, at)| view.now.since(**at) < ttl);
        nodes.extend(recent.map(|(node, _)| *node).chain(seen.present));
    }

    // The history of moves outlives a leader.
    let finished = view.state.history.iter().map(AsRef::as_ref);
    let moves = finished.filter(|made: &&Operation| made.ip == ip.name);
    for made in moves.chain(view.operation(&ip.name)) {
        let changed_at = made.step(Step::Observe).and_then(|step| step.finished);
        if changed_at.is_some_and(|(at, _)| view.wall().since(at) < ttl) {
            nodes.extend(made.from.as_ref().map(|from| from.node));
        }
    }

    nodes.retain(|node| view.owner(&ip.name).is_none_or(|owner| owner.node != *node));
    nodes
}

/// Whether a name is known to point to no single node. The probes of the owner then say nothing
/// about the clients.
pub(crate) fn points_elsewhere(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    ip.is_name() && provider_calls::route(view, &ip.name) == Route::Elsewhere
}
