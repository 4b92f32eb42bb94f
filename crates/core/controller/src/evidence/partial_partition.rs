//! Finds a *partial partition*: the leader has lost contact with the owner of a routed first
//! entrance, while another voter still reaches that owner.
//!
//! A failover would split the meetings until the provider has moved the address, because the second
//! entrance follows the new owner immediately. So the leader waits briefly, and hands the
//! leadership to the other voter.

use super::view::View;
use crate::report::{ping_interval, report_interval};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, NodeId};

/// A suspected partial partition.
pub(crate) struct PartialPartition {
    /// The voters that certainly reached the owner after its silence began. While the list is
    /// empty, the owner may also be dead.
    pub(crate) bridges: Vec<NodeId>,
    /// The time from which the owner counts as silent in any case.
    pub(crate) deadline: BootTime,
}

/// Returns the partial partition between the leader and a node, if one is suspected.
pub(crate) fn around(view: &View<'_>, node: NodeId) -> Option<PartialPartition> {
    // A leader that has never heard the node does not wait. So a node that only answers pings
    // cannot send the leadership in circles.
    let (last_report_at, _) = view.leader_term.reports.latest(node)?;

    // The silence began within one report interval. A voter lists a dead node until its next ping
    // has timed out, and that news must still travel.
    let timing = view.timing;
    let detection_time = 2 * ping_interval(timing) + timing.round_trip_max();
    let certain_at = last_report_at + report_interval(timing) + detection_time;
    let deadline = certain_at + timing.lease;

    let is_unheard = view.report_of_any_incarnation(node).is_none();
    if !is_unheard || view.now >= deadline || !owns_routed_first_entrance(view, node) {
        return None;
    }

    let mut bridges: Vec<_> = view
        .voters()
        .filter_map(|voter| view.report_of_any_incarnation(voter.id))
        .filter(|report| report.peers_heard.contains(&node))
        .map(|report| report.node)
        .collect();
    if bridges.is_empty() {
        return None;
    }

    bridges.retain(|voter| {
        let latest = view.leader_term.reports.latest(*voter);
        latest.is_some_and(|(arrived, _)| arrived >= certain_at)
    });
    Some(PartialPartition { bridges, deadline })
}

fn owns_routed_first_entrance(view: &View<'_>, node: NodeId) -> bool {
    let is_owned = |ip: &FloatingIpSpec| view.owner(&ip.name).is_some_and(|it| it.node == node);
    let ips = view.spec.floating_ips.iter();
    ips.filter_map(|second| view.spec.first_entrance(second))
        .any(|first| first.provider.is_routed() && is_owned(first))
}
