//! Placement: decides which node should own an address, and why a move should begin.
//!
//! A *drawback* is a fault that another candidate does not share. An *absent* node can take no
//! address, and an *unprepared* one is not ready or lags behind the state. An *unfit* node is
//! either, or has a drawback.

mod cause;
mod ranking;
mod target;

pub(crate) use cause::Cause;
pub(crate) use ranking::{Preference, ranked, standbys};
pub(crate) use target::{Candidate, candidate};

use super::crash_loop;
use super::names;
use super::owner_state::has_successor;
use super::rule_result::RuleResult;
use super::wait_reason::WaitReason;
use crate::evidence::grade::{self, Evidence};
use crate::evidence::long_leases;
use crate::evidence::view::View;
use crate::feedback::notice::Decision;
use crate::lease::messages::ReleaseSource;
use cause::{MoveNeed, move_need};
use std::time::Duration;
use target::{TargetChoice, choose};
use twinsite_model::spec::AddressRole;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{BootTime, Command, NodeId, Owner, Reason, SafetyRule};

/// Time for which non-urgent moves are suppressed after an operator aborted a move.
pub(crate) const RETRY_DELAY_AFTER_ABORT: Duration = Duration::from_mins(10);

/// Maximum time that a service manager takes to restart a node after a crash.
pub(crate) const RESTART_WAIT: Duration = Duration::from_secs(10);

/// A move to begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProposedMove {
    pub(crate) cause: Cause,
    pub(crate) target: Candidate,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BlockedMove {
    pub(crate) cause: Cause,
    /// The rule results for the best candidate; empty if there is none.
    pub(crate) rules: Vec<RuleResult>,
    /// Reasons why the other nodes are not candidates.
    pub(crate) unfit: Vec<String>,
}

/// Placement decision for an address without a running move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PlacementDecision {
    /// No move is needed. Without new input, that stays so until this time.
    Stay { until: BootTime },
    /// A move is needed, but the leader waits, at most until this time.
    Wait { reason: WaitReason, until: BootTime },
    /// Begin this move.
    Move(Box<ProposedMove>),
    /// A move is needed, but not possible.
    Blocked(Box<BlockedMove>),
}

/// Decides the placement of an address without a running move.
pub(crate) fn decide(view: &View<'_>, ip: &FloatingIpSpec) -> PlacementDecision {
    let wait = |reason, until| PlacementDecision::Wait { reason, until };

    let owner = view.owner(&ip.name);
    let mut cause = match move_need(view, ip, owner) {
        MoveNeed::Now(cause) => cause,
        MoveNeed::NotBefore(until) => return PlacementDecision::Stay { until },
    };

    // A move would revoke the token of an owner that may still serve, and may return.
    if long_leases::of_silent_holder(view, &ip.name).is_some()
        && cause.reason != Reason::OwnerReleased
        && let Some(until) = long_leases::last_renewal(view, &ip.name)
    {
        return wait(WaitReason::LongLease, until);
    }

    // A new leader waits for every candidate's report. It skips the wait if the owner has stopped
    // and runs again: a candidate that was silent for that whole restart is probably down.
    let is_replaced = cause.reason == Reason::OwnerStopped
        && owner.is_some_and(|owner| has_successor(view, owner));
    if !is_replaced && let Some(until) = view.awaits_first_reports(view.spec.candidates(ip)) {
        return wait(WaitReason::FirstReports, until);
    }

    // The leader does not repeat a move that an operator has just aborted, unless clients are not
    // served.
    if !cause.is_outage()
        && let Some(aborted_at) = view.leader_term.placement.aborted_at.get(&ip.name)
        && view.now < *aborted_at + RETRY_DELAY_AFTER_ABORT
    {
        return wait(
            WaitReason::RecentAbort,
            *aborted_at + RETRY_DELAY_AFTER_ABORT,
        );
    }

    // If one program version crashes each owner in turn, wait for a missing voter with another
    // version.
    if cause.unserved
        && let Some(owner) = owner
        && let Some(until) = crash_loop::waits_until(view, ip, owner, cause.reason)
    {
        return wait(WaitReason::OtherVersion, until);
    }

    let return_deadline = owner.and_then(|it| names::return_deadline(view, ip, it, cause.reason));
    if let Some(until) = return_deadline
        && !owner.is_some_and(|owner| has_successor(view, owner))
    {
        return wait(WaitReason::OwnerReturn, until);
    }

    // A name also returns to an owner that was restarted on purpose.
    if is_replaced
        && ip.is_name()
        && let Some(owner) = owner
        && !has_reloaded(view, ip, owner)
    {
        let line = format!("{} has restarted", view.name(owner.node));
        cause = Cause::unserved(Reason::OwnerRestarted, line);
    }

    // A restart needs no call to the provider, so it is quicker than the move of a routed address.
    let has_crashed = cause.reason == Reason::OwnerReleased;
    if has_crashed
        && ip.reach().is_routed()
        && let Some(owner) = owner
    {
        if has_successor(view, owner) {
            let line = format!("{} has crashed, and runs again", view.name(owner.node));
            // With this reason, `preference_for` prefers the owner's node instead of avoiding it.
            cause = Cause::unserved(Reason::OwnerRestarted, line);
        } else if let Some(until) = restart_deadline(view, ip, owner) {
            return wait(WaitReason::OwnerRestart, until);
        }
    }

    let target = match choose(view, ip, owner, &cause) {
        TargetChoice::Found(target) => target,
        TargetChoice::Missing { rules, unfit } => {
            // During a reload, no target is expected until the successor is prepared.
            if let Some(until) = owner.and_then(|owner| reload_deadline(view, ip, owner)) {
                return wait(WaitReason::OwnerReload, until);
            }
            return PlacementDecision::Blocked(Box::new(BlockedMove {
                cause,
                rules,
                unfit,
            }));
        }
    };

    // A process that has just started may report faults that are over a moment later.
    if let Some(until) = return_deadline
        && owner.is_some_and(|owner| owner.node != target.node)
    {
        return wait(WaitReason::OwnerReturn, until);
    }

    // A process that has given up its token at once gets the next token only after a delay.
    if let Some(until) = retry_at(view, owner, &cause, target.node) {
        return wait(WaitReason::RetryDelay, until);
    }
    // Nodes that have just started get time to probe their upstreams.
    if awaits_probes(view, ip, &target) {
        return wait(WaitReason::FirstProbes, view.ready_at());
    }

    PlacementDecision::Move(Box::new(ProposedMove { cause, target }))
}

/// Returns the time before which a process gets no further token, because it has given up its last
/// one immediately. It does so while it starts a driver or stops, and would otherwise get hundreds
/// in a second.
fn retry_at(
    view: &View<'_>,
    owner: Option<&Owner>,
    cause: &Cause,
    target: NodeId,
) -> Option<BootTime> {
    let owner = owner.filter(|owner| {
        owner.node == target && cause.reason == Reason::OwnerStopped && !has_successor(view, owner)
    })?;
    let left = (view.timing.lease / 6).saturating_sub(view.wall().since(owner.since));
    (!left.is_zero()).then(|| view.now + left)
}

/// Whether the move waits for nodes that may have started with the cluster and have not probed
/// their upstreams yet.
///
/// The first placement waits for all of them. Otherwise the fastest node would get the address, and
/// not the preferred site.
fn awaits_probes(view: &View<'_>, ip: &FloatingIpSpec, target: &Candidate) -> bool {
    let is_starting = |node: &NodeSpec| {
        view.contact(node.id)
            .heard()
            .is_some_and(|report| report.not_ready.is_some())
    };
    let is_unready = |node: &NodeSpec| {
        is_starting(node)
            || grade::drawback(view, ip, node.id).is_some_and(|found| {
                matches!(found.evidence, Evidence::Upstreams | Evidence::Route)
            })
    };
    let is_first = is_first_placement(view, ip) && view.owner(&ip.name).is_none();
    let lacks_verdicts = view.state.verdicts.len() < view.spec.upstreams.len();
    let is_founding = is_first && (lacks_verdicts || view.spec.candidates(ip).any(is_unready));
    view.now < view.ready_at() && (is_founding || view.node(target.node).is_some_and(is_starting))
}

/// Whether no address has moved since the founding or the recovery. Another address does not count
/// if it is a spare, or a second entrance, which may have fewer candidates to wait for.
fn is_first_placement(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    view.state.history.iter().all(|made| {
        made.ip != ip.name
            && view
                .ip(&made.ip)
                .is_some_and(|other| other.role() != AddressRole::Service)
    })
}

/// Returns the time until which a routed address waits for the restart of its crashed owner, if
/// that is still to come.
fn restart_deadline(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<BootTime> {
    let leases = &view.leader_term.lease_manager;
    let until = leases.last_grant(&ip.name, owner.token)? + RESTART_WAIT;
    (view.now < until).then_some(until)
}

/// Returns the time until which an address may wait for the successor of its reloading owner, if
/// that is still to come.
fn reload_deadline(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<BootTime> {
    let term = view.leader_term;
    let leases = &view.leader_term.lease_manager;
    let until = leases
        .last_grant(&ip.name, owner.token)
        .unwrap_or(term.elected_at)
        + view.timing.lease
        + RESTART_WAIT;
    (has_reloaded(view, ip, owner) && view.now < until).then_some(until)
}

/// Whether an owner has released an address in order to replace its process.
fn has_reloaded(view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> bool {
    let leases = &view.leader_term.lease_manager;
    leases.released_by(&ip.name, owner) == Some(ReleaseSource::ReloadingHolder)
}

impl ProposedMove {
    /// Returns the decision for the notice to operators.
    pub(crate) fn decision(&self, ip: &FloatingIpSpec, owner: Option<&Owner>) -> Decision {
        Decision {
            ip: ip.name.clone(),
            kind: self.target.kind,
            reason: self.cause.reason,
            from: owner.map(|owner| owner.token),
            target: self.target.node,
            evidence: self.cause.evidence.clone(),
        }
    }

    /// Returns the command that begins the move.
    pub(crate) fn command(
        &self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        owner: Option<&Owner>,
        overrides: Vec<SafetyRule>,
    ) -> Command {
        Command::BeginOperation {
            ip: ip.name.clone(),
            kind: self.target.kind,
            reason: self.cause.reason,
            evidence: self.cause.evidence.clone(),
            from: owner.map(|owner| owner.token),
            target: self.target.node,
            target_incarnation: self.target.incarnation,
            overrides,
            detection: owner
                .and_then(|owner| self.detection(view, ip, owner))
                .unwrap_or_default(),
            is_attempt: self.cause.is_attempt(),
        }
    }

    /// Returns for how long the address has been unserved; `None` if it is served, or its owner has
    /// reported its end.
    fn detection(&self, view: &View<'_>, ip: &FloatingIpSpec, owner: &Owner) -> Option<Duration> {
        if let Some(found) = &self.cause.difference {
            if !found.flaw.impact.is_outage() {
                return None;
            }
            return found.lasted(view, ip, self.target.node);
        }

        let renewed = view
            .leader_term
            .lease_manager
            .last_grant(&ip.name, owner.token);
        match (self.cause.reason, renewed) {
            (Reason::OwnerSilent | Reason::OwnerRestarted, Some(renewed)) => {
                Some(view.now.since(renewed))
            }
            // The former leader fell silent too. Its successor needed an election, and then waited
            // for the lease.
            (Reason::OwnerSilent, None) => Some(view.timing.election_max + view.timing.wait()),
            _ => None,
        }
    }
}
