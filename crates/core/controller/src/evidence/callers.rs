//! Finds a leader that no majority can call.
//!
//! A firewall or NAT acts on who opens a connection. Heartbeats use the leader's connections, so it
//! keeps its quorum. But reports and renewals use connections *to* it, so every other node looks dead.

use super::view::View;
use super::{links, partial_partition};
use twinsite_model::{DisabledRule, NodeId};

/// Whether a majority answers this leader's pings, while no majority reports to it. Its evidence
/// then says nothing about the other nodes.
pub(crate) fn is_leader_uncallable(view: &View<'_>) -> bool {
    if DisabledRule::UncallableLeaderStays.is_seeded() {
        return false;
    }

    let majority = view.voters().count() / 2 + 1;
    let callers = view.voters().filter(|voter| calls(view, voter.id)).count();
    view.settled() && callers < majority && callers + locked_out(view).count() >= majority
}

/// Returns the voters that have certainly answered a ping after their reports had ceased.
pub(crate) fn proven_locked_out<'a>(view: &View<'a>) -> impl Iterator<Item = NodeId> + use<'a> {
    let view = *view;
    locked_out(&view).filter(move |voter| {
        let silent_since = partial_partition::silence_began_by(&view, *voter);
        links::is_answered_after(&view, view.leader, *voter, silent_since)
    })
}

/// Returns the voters that have answered the leader's last ping, and send no reports.
fn locked_out<'a>(view: &View<'a>) -> impl Iterator<Item = NodeId> + use<'a> {
    let view = *view;
    let own = view.report_of_any_incarnation(view.leader);
    let answers = move |voter: &NodeId| own.is_some_and(|own| own.peers_heard.contains(voter));

    let voters = view.voters().map(|voter| voter.id);
    voters.filter(move |voter| answers(voter) && !calls(&view, *voter))
}

fn calls(view: &View<'_>, voter: NodeId) -> bool {
    voter == view.leader || view.report_of_any_incarnation(voter).is_some()
}
