//! Judges the links between voters, by the pings and link checks in their reports.
//!
//! A link is *sound* unless it has a [`LinkFault`].

use super::view::View;
use crate::report::{LinkView, NodeReport, RoundTrip};
use std::time::Duration;
use twinsite_model::{BootTime, NodeId, Timing};

/// A fault of a link that several pings confirm. A milder fault sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkFault {
    /// Pings are lost again and again.
    Unsteady,
    /// A round trip takes this long, which is too long for a failover.
    Slow(Duration),
    /// The pings time out.
    Unanswered,
    /// This end calls the other, but admits no call from it.
    Closed(NodeId),
}

/// Returns the longest round trip with which two voters carry a failover.
pub(crate) fn round_trip_limit(timing: &Timing) -> Duration {
    // A quorum round first waits for the heartbeat in flight. Both round trips, and a margin, must
    // fit into its timeout.
    let for_quorum_round = timing.election_max * 4 / 9;
    // A renewal travels to the leader, and may wait there for two quorum rounds.
    let for_renewal = timing.renewal_delay_max() / 7;
    for_quorum_round
        .min(for_renewal)
        .max(timing.round_trip_max())
}

/// Returns the fault of the link between two voters. If both report, the milder view counts,
/// because the pings of one voter may date from before the start of the other.
pub(crate) fn fault(view: &View<'_>, one: NodeId, other: NodeId) -> Option<LinkFault> {
    if one == other {
        return None;
    }

    // The closed end's own pings pass, so only the other end can see this fault.
    let closed = ends(view, one, other).find(|(report, peer)| link(report, *peer).is_closed);
    if let Some((_, node)) = closed {
        return Some(LinkFault::Closed(node));
    }

    let views = ends(view, one, other).map(|(report, peer)| fault_seen(view.timing, report, peer));
    views.min()?
}

/// Returns the voters from which a node admits no call, although it calls them.
pub(crate) fn closed_to(view: &View<'_>, node: NodeId) -> Vec<NodeId> {
    let reports = view
        .voters()
        .filter_map(|voter| view.report_of_any_incarnation(voter.id));
    let locked_out = reports.filter(|report| link(report, node).is_closed);
    locked_out.map(|report| report.node).collect()
}

/// Whether a voter's last ping to a node was answered, on a sound link.
pub(crate) fn reaches(view: &View<'_>, voter: NodeId, node: NodeId) -> bool {
    let report = view.report_of_any_incarnation(voter);
    let is_answered = report.is_some_and(|report| report.peers_heard.contains(&node));
    voter == node || (is_answered && fault(view, voter, node).is_none())
}

/// Whether a node answers a voter's pings, while its own calls no longer reach that voter.
pub(crate) fn lacks_calls(view: &View<'_>, voter: NodeId, node: NodeId) -> bool {
    let report = view.report_of_any_incarnation(voter);
    report.is_some_and(|report| link(report, node).lacks_calls)
}

/// Whether a node has certainly answered a ping that a voter sent after `time`.
pub(crate) fn is_answered_after(
    view: &View<'_>,
    voter: NodeId,
    node: NodeId,
    time: BootTime,
) -> bool {
    let Some((arrived, report)) = view.leader_term.reports.latest(voter) else {
        return false;
    };

    let age = report.links.get(&node).and_then(|link| link.answered_age);
    age.is_some_and(|age| arrived > time + age + view.timing.round_trip_max())
}

/// Estimates the round trip between two voters; zero without measurements of both.
pub(crate) fn response_time(view: &View<'_>, one: NodeId, other: NodeId) -> Duration {
    let measured = |from: NodeId, to: NodeId| {
        let report = view.contact(from).heard().filter(|_| from != to)?;
        report.round_trips.get(&to).copied()
    };
    match measured(one, other).min(measured(other, one)) {
        Some(RoundTrip::Takes(time)) => time,
        // A ping times out after about this time.
        Some(RoundTrip::Unanswered) => view.timing.lease / 2,
        None => Duration::ZERO,
    }
}

/// Whether the link checks locate an MTU black hole at a voter.
pub(crate) fn is_in_black_hole(view: &View<'_>, voter: NodeId) -> bool {
    is_located_at(view, voter, |one, other| {
        loses_large_packets(view, one, other)
    })
}

/// Whether the pings or the link checks locate a loss of packets at a voter.
pub(crate) fn loses_packets(view: &View<'_>, voter: NodeId) -> bool {
    is_located_at(view, voter, |one, other| {
        let fault = fault(view, one, other);
        let loses_pings = matches!(fault, Some(LinkFault::Unsteady | LinkFault::Unanswered));
        loses_pings || loses_large_packets(view, one, other)
    })
}

/// Whether most links of a voter are bad, while that is not so for some other voter that reports.
fn is_located_at(view: &View<'_>, voter: NodeId, is_bad: impl Fn(NodeId, NodeId) -> bool) -> bool {
    let is_affected = |node: NodeId| {
        let peers = view.voters().filter(|peer| peer.id != node);
        let bad = peers.clone().filter(|peer| is_bad(node, peer.id));
        2 * bad.count() > peers.count()
    };
    let is_spared = |node| view.report_of_any_incarnation(node).is_some() && !is_affected(node);
    is_affected(voter) && view.voters().any(|other| is_spared(other.id))
}

/// One end is enough, because each node checks a link only every few rounds.
fn loses_large_packets(view: &View<'_>, one: NodeId, other: NodeId) -> bool {
    ends(view, one, other).any(|(report, peer)| link(report, peer).loses_large_packets)
}

/// Returns the fresh report of each end of a link, with the node at the other end.
fn ends<'a>(
    view: &View<'a>,
    one: NodeId,
    other: NodeId,
) -> impl Iterator<Item = (&'a NodeReport, NodeId)> + use<'a> {
    let end = |node, peer| Some((view.report_of_any_incarnation(node)?, peer));
    end(one, other).into_iter().chain(end(other, one))
}

fn fault_seen(timing: &Timing, report: &NodeReport, peer: NodeId) -> Option<LinkFault> {
    match report.round_trips.get(&peer) {
        Some(RoundTrip::Unanswered) => Some(LinkFault::Unanswered),
        Some(RoundTrip::Takes(time)) if *time > round_trip_limit(timing) => {
            Some(LinkFault::Slow(*time))
        }
        _ => link(report, peer)
            .is_unsteady
            .then_some(LinkFault::Unsteady),
    }
}

fn link(report: &NodeReport, peer: NodeId) -> LinkView {
    report.links.get(&peer).copied().unwrap_or_default()
}
