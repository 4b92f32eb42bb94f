//! A program that ends every owner in turn, such as a faulty release: the address then waits for all voters, so that the best node
//! is chosen and not the next one.

use crate::view::View;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, Owner, Reason};

/// An owner that ends within this time after it took the address over did not survive that.
const SHORT_LIFE: Duration = Duration::from_mins(1);
/// Longest time that the address waits for all voters to report.
const VOTERS_WAIT: Duration = Duration::from_secs(30);

/// The program's version of two owners that took the address over from a lost one, one after the other, and ended a short time later.
/// `reason`: the reason for the replacement of the last one. A lost host is no sign of a faulty program.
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
    let short = ended.since(owner.since) < SHORT_LIFE && replaced_at.since(before.since) < SHORT_LIFE;
    short.then(|| view.state.nodes.get(&owner.node).map(|life| life.version.as_str())).flatten()
}

const fn program_ended(reason: Reason) -> bool {
    matches!(reason, Reason::OwnerReleased | Reason::OwnerRestarted)
}

/// The owner before this one, if it was lost. `breaker reset` forgets those.
fn replaced<'a>(view: &View<'a>, ip: &FloatingIpSpec, owner: &Owner) -> Option<&'a Owner> {
    let before = view.state.move_to(&ip.name, owner)?.from.as_ref()?;
    let lost = view.state.lost_lives.get(&before.node)?;
    (lost.incarnation >= before.incarnation).then_some(before)
}

/// Deadline of the wait for all voters to report; `None` if they have, or the deadline has passed.
pub(crate) fn waits_until(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    owner: &Owner,
    reason: Reason,
) -> Option<BootTime> {
    fatal_version(view, ip, owner, reason)?;
    let last_seen = view.tenure.grantor.last_grant(&ip.name, owner.token).unwrap_or(view.tenure.elected_at);
    let until = last_seen + VOTERS_WAIT;
    let all_heard =
        view.spec.nodes.iter().filter(|node| node.kind.votes()).all(|node| view.heard(node.id).is_some());
    (view.now < until && !all_heard).then_some(until)
}
