//! Detects a program that crashes on every owner in turn, such as a faulty release. The address
//! then waits for a missing voter that could own it and runs another version. Any other node is no
//! better than the available ones.

use crate::evidence::view::View;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, Owner, Reason};

/// An owner that exits within this time after a takeover counts as killed by it.
const FATAL_UPTIME_MAX: Duration = Duration::from_mins(1);
/// Longest time that the address waits for a voter with another version.
const VOTERS_WAIT: Duration = Duration::from_secs(30);

/// Returns the program version if two successive owners each replaced a lost owner and exited soon
/// after. `reason` is the reason for replacing the last one. A lost host is not a sign of a faulty
/// program.
pub(crate) fn fatal_version<'a>(
    view: &View<'a>,
    ip: &FloatingIpSpec,
    owner: &Owner,
    reason: Reason,
) -> Option<&'a str> {
    let before = replaced(view, ip, owner)?;
    replaced(view, ip, before)?;
    let ended = view.wall();
    let made = view.state.move_to(&ip.name, owner)?;
    if !program_ended(reason) || !program_ended(made.reason) {
        return None;
    }

    let replaced_at = made.steps.first()?.started;
    let short = ended.since(owner.since) < FATAL_UPTIME_MAX
        && replaced_at.since(before.since) < FATAL_UPTIME_MAX;
    if !short {
        return None;
    }

    Some(&view.state.nodes.get(&owner.node)?.version)
}

const fn program_ended(reason: Reason) -> bool {
    matches!(reason, Reason::OwnerReleased | Reason::OwnerRestarted)
}

/// Returns the previous owner, if it was lost. `breaker reset` clears that record.
fn replaced<'a>(view: &View<'a>, ip: &FloatingIpSpec, owner: &Owner) -> Option<&'a Owner> {
    let before = view.state.move_to(&ip.name, owner)?.from.as_ref()?;
    let lost = view.state.lost_incarnations.get(&before.node)?;
    (lost.incarnation >= before.incarnation).then_some(before)
}

/// Deadline of the wait for a voter with another version; `None` if none is missing, or the
/// deadline has passed.
pub(crate) fn waits_until(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: &Owner,
    reason: Reason,
) -> Option<BootTime> {
    let fatal = fatal_version(view, ip, owner, reason)?;
    let last_seen = view
        .leader_term
        .lease_manager
        .last_grant(&ip.name, owner.token)
        .unwrap_or(view.leader_term.elected_at);
    let until = last_seen + VOTERS_WAIT;
    let runs_another_version = |node| {
        view.state
            .nodes
            .get(&node)
            .is_some_and(|recorded| recorded.version != fatal)
    };

    let mut missing = view
        .spec
        .candidates(ip)
        .filter(|node| node.kind.votes() && !view.contact(node.id).is_heard());
    (view.now < until && missing.any(|node| runs_another_version(node.id))).then_some(until)
}
