//! Orders the nodes that may own an address, best first.

use crate::evidence::grade::{self, Grade};
use crate::evidence::site_health;
use crate::evidence::view::View;
use crate::evidence::voters::{VoterCount, VoterFault};
use crate::moves::owner_state::{self};
use crate::moves::results;
use crate::moves::rules::{self};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{DisabledRule, FailedOwners, NodeId, Owner, SiteName};

/// Preferences for ranking the candidates.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Preference<'a> {
    /// The site to stay at.
    pub(crate) near: Option<&'a SiteName>,
    /// The node that comes first among equally able nodes, regardless of its site.
    pub(crate) first: Option<NodeId>,
    /// The owner, if its process has restarted.
    pub(crate) restarted: Option<NodeId>,
    /// The node that comes after the others, except those with a fault that weighs more in `Rank`.
    pub(crate) last: Option<NodeId>,
    /// The node whose whole host may be lost. The upstreams on that host count as unhealthy.
    pub(crate) lost_host: Option<NodeId>,
    /// A program version that crashes its nodes. Nodes with other versions come first.
    pub(crate) fatal_version: Option<&'a str>,
}

/// The rank of a candidate. The fields are compared in this order, and the lowest rank is the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each one is an independent criterion"
)]
struct Rank {
    /// The grade of a fault that another candidate does not share.
    drawback: Option<Reverse<Grade>>,
    /// It had the address, and did not serve it.
    has_failed: bool,
    is_unprepared: bool,
    runs_fatal_version: bool,
    is_last_choice: bool,
    /// The last move to it did not bring the clients there, or its rehearsal has failed.
    has_failed_move: bool,
    /// Its site has fewer healthy upstreams than the policy demands.
    is_at_unhealthy_site: bool,
    /// It does not reach the session store, although another node does.
    lacks_store: bool,
    /// It reports a lesser fault, such as a wrong clock, or it is no sound voter.
    is_degraded: bool,
    is_not_first_choice: bool,
    /// After a failure the other site is next, because the fault may affect the whole site.
    is_at_failed_site: bool,
    is_at_other_site: bool,
    /// The position of its site in the address's `sites`.
    site_position: usize,
    id: NodeId,
}

/// Returns the nodes that may own the address, best first.
///
/// A drawback ranks a node behind the others. The rules decide whether it forbids a move.
pub(crate) fn ranked<'a>(
    view: &View<'a>,
    ip: &FloatingIpSpec,
    preference: Preference<'_>,
) -> Vec<&'a NodeSpec> {
    let sites = view.spec.owner_sites(ip);
    let failures = failures(view, ip);
    let failed = |node: &&NodeSpec| has_failed(view, &failures, node);
    let failed_sites: BTreeSet<_> = view
        .spec
        .nodes
        .iter()
        .filter(failed)
        .map(|node| &node.site)
        .collect();

    let version = |node: &NodeSpec| {
        view.state
            .nodes
            .get(&node.id)
            .map(|recorded| recorded.version.as_str())
    };

    // The verdicts on a lost host's upstreams come after the failover, and would cause another.
    let lost_host = preference.lost_host.and_then(|node| view.node(node));
    let lost_upstreams = lost_host.map_or(0, |node| site_health::healthy_on_host(view, node));
    let healthy_at = |site: &SiteName| {
        let healthy = view.health(site).healthy;
        if lost_host.is_some_and(|node| node.site == *site) {
            healthy.saturating_sub(lost_upstreams)
        } else {
            healthy
        }
    };

    let unsound = VoterCount::of(view, view.leader).unsound;
    let rank = |node: &NodeSpec| {
        // A restarted owner needs no call to the provider. It is prepared sooner than a route
        // changes, and its crash may be the only reason why probes, or the move to it, have failed.
        let keeps_route = ip.reach().is_routed() && preference.restarted == Some(node.id);
        let drawback = grade::drawback(view, ip, node.id);
        let drawback = drawback.filter(|it| !keeps_route || !it.evidence.is_from_observers());
        let voter_fault = unsound.get(&node.id);
        let is_unsound = voter_fault.is_some_and(|it| !keeps_route || *it != VoterFault::Lagging);

        Some(Rank {
            site_position: sites.iter().position(|site| **site == node.site)?,
            drawback: drawback.map(|found| Reverse(found.grade)),
            has_failed: failed(&node),
            is_unprepared: !keeps_route && rules::unprepared(view, node).is_some(),
            runs_fatal_version: preference.fatal_version.is_some()
                && preference.fatal_version == version(node),
            is_last_choice: preference.last == Some(node.id),
            has_failed_move: !keeps_route && results::known_failure(view, ip, node.id).is_some(),
            is_at_unhealthy_site: healthy_at(&node.site) < view.healthy_min(),
            lacks_store: rules::lacks_store(view, node),
            is_degraded: rules::is_degraded(view, node) || is_unsound,
            is_not_first_choice: preference.first != Some(node.id),
            is_at_failed_site: failed_sites.contains(&node.site),
            is_at_other_site: preference.near.is_some_and(|near| *near != node.site),
            id: node.id,
        })
    };

    // An address may name its only node. `rank` also drops the nodes outside the address's sites.
    let is_named = |node: &NodeSpec| ip.node.as_ref().is_none_or(|name| *name == node.name);
    let owners = view
        .spec
        .nodes
        .iter()
        .filter(|node| node.kind.may_own() && is_named(node));
    let mut ranked: Vec<_> = owners
        .filter_map(|node| Some((rank(node)?, node)))
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, node)| node).collect()
}

/// Returns the other candidates in the order in which they would replace a silent owner.
pub(crate) fn standbys<'a>(view: &View<'a>, ip: &FloatingIpSpec) -> Vec<&'a NodeSpec> {
    let owner = view.owner(&ip.name).map(|owner| owner.node);
    let preference = Preference {
        near: owner.and_then(|owner| view.site_of(owner)),
        lost_host: owner,
        ..Preference::default()
    };

    let mut nodes = ranked(view, ip, preference);
    nodes.retain(|node| Some(node.id) != owner);
    nodes
}

/// Returns the failed owners. This includes the current owner if it is gone without having served,
/// which the state records only with the next move.
pub(super) fn failures(view: &View<'_>, ip: &FloatingIpSpec) -> FailedOwners {
    let Some(entry) = view.state.floating_ips.get(&ip.name) else {
        return FailedOwners::default();
    };

    let mut failures = entry.failed_owners.clone();
    let gone = |owner: &&Owner| {
        owner_state::of(view, ip, owner).is_gone()
            && !view.state.has_served(&ip.name, owner, view.wall())
    };
    if let Some(owner) = entry.owner.as_ref().filter(gone)
        && !failures.contains(owner.node, owner.incarnation)
    {
        failures.add(owner, owner.since.max(failures.last));
    }

    failures
}

/// Whether the current incarnation of a node is among the failed owners.
pub(super) fn has_failed(view: &View<'_>, failures: &FailedOwners, node: &NodeSpec) -> bool {
    let recorded = view
        .state
        .nodes
        .get(&node.id)
        .map(|recorded| recorded.incarnation);
    let has_failed = recorded.is_some_and(|recorded| failures.contains(node.id, recorded));
    DisabledRule::FailedOwnersForgotten.hook(has_failed, false)
}
