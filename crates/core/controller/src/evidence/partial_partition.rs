//! Finds a *partial partition*: the leader has lost contact with an owner, while another voter, a
//! *bridge*, still reaches that owner.
//!
//! The owner still serves, and a failover would disconnect its clients. So the leader waits
//! briefly, and hands the leadership to a bridge.

use super::links;
use super::view::View;
use crate::report::report_interval;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, DisabledRule, NodeId};

/// A suspected partial partition.
pub(crate) struct PartialPartition {
    /// The voters that certainly reached the owner after its silence began. While the list is
    /// empty, the owner may also be dead.
    pub(crate) bridges: Vec<NodeId>,
    /// The time from which the owner counts as silent in any case.
    pub(crate) deadline: BootTime,
    /// Whether the owner's failover waits. A routed address waits on a mere suspicion, because its
    /// owner serves without a lease, and its move takes long.
    pub(crate) delays_failover: bool,
}

/// Returns the partial partition between the leader and an owner, if one is suspected.
pub(crate) fn around(view: &View<'_>, node: NodeId) -> Option<PartialPartition> {
    if view.report_of_any_incarnation(node).is_some() || !view.settled() {
        return None;
    }
    if DisabledRule::OwnerBehindBridgeReplaced.is_seeded() {
        return None;
    }

    let silent_since = silence_began_by(view, node);
    let shared_deadline = silent_since + 2 * view.timing.lease;
    let routed_deadline = silent_since + view.timing.detection_time();

    // A node whose pings pass in both directions has a link, and would send the leadership in
    // circles. But a firewall may stop only the calls to the leader.
    let is_linked_to_leader = links::is_answered_after(view, view.leader, node, silent_since)
        && !links::lacks_calls(view, view.leader, node);
    if view.now >= routed_deadline || is_linked_to_leader {
        return None;
    }

    let bridges = bridges_to(view, node);
    let lacks_link = |voter: NodeId| {
        let is_linked = links::reaches(view, voter, node) && !links::lacks_calls(view, voter, node);
        let may_reach = bridges.contains(&voter) || is_linked;
        voter == view.leader || (view.report_of_any_incarnation(voter).is_some() && !may_reach)
    };
    let without_link = view.voters().filter(|voter| lacks_link(voter.id));
    if without_link.count() > view.voters().count() / 2 {
        return None;
    }

    // This comes last, because it reads all addresses.
    owned_addresses(view, node).next()?;
    let is_routed = owned_addresses(view, node).any(|ip| ip.reach().is_routed());
    let deadline = if is_routed {
        routed_deadline
    } else {
        shared_deadline
    };
    (view.now < deadline).then_some(PartialPartition {
        delays_failover: is_routed || !bridges.is_empty(),
        bridges,
        deadline,
    })
}

/// Returns the voters that have certainly reached a node on a sound link, after that node's silence
/// towards the leader began.
pub(crate) fn bridges_to(view: &View<'_>, node: NodeId) -> Vec<NodeId> {
    let silent_since = silence_began_by(view, node);
    let is_bridge = |voter: &NodeId| {
        *voter != view.leader
            && view.report_of_any_incarnation(*voter).is_some()
            && links::is_answered_after(view, *voter, node, silent_since)
            && links::fault(view, *voter, node).is_none()
            && !links::lacks_calls(view, *voter, node)
    };
    view.voters().map(|it| it.id).filter(is_bridge).collect()
}

/// Returns the time by which the node's next report or renewal was due.
pub(super) fn silence_began_by(view: &View<'_>, node: NodeId) -> BootTime {
    let term = view.leader_term;
    let reported_at = term.reports.latest(node).map_or(term.elected_at, |it| it.0);
    let report_due = reported_at + report_interval(view.timing);
    let renewed_at = term.lease_manager.last_renewal_of(node);
    renewed_at.map_or(report_due, |at| report_due.max(at + view.timing.renew))
}

/// Returns the addresses that a node owns, and that a failover could take from it.
pub(crate) fn owned_addresses<'a>(
    view: &View<'a>,
    node: NodeId,
) -> impl Iterator<Item = &'a FloatingIpSpec> + use<'a> {
    let view = *view;
    view.spec.service_ips().filter(move |ip| {
        let owner = view.owner(&ip.name);
        !ip.is_fixed() && owner.is_some_and(|owner| owner.node == node && !owner.revoked)
    })
}
