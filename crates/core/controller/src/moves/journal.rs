//! The journal of a move: derives the next commands from the recorded step. The logic is
//! level-triggered, so that a new leader can resume at any step.
//!
//! A planned move first lets the old owner drain its requests. The fence then makes sure that this
//! owner is silent, and the target is assigned the next token. Finally the leader observes that the
//! target holds the address, and waits until the meeting instances announce the right address for
//! media. Another node then verifies the address from outside.

use super::next::NextAction;
use super::owner_state::{self, OwnerState};
use super::placement::{self, Preference};
use super::provider_calls::{self, ProviderProgress, Route};
use super::results;
use super::rules::{self, MoveUrgency};
use crate::evidence::grade::{self, Outside};
use crate::evidence::long_leases;
use crate::evidence::view::View;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{
    BootTime, Command, Fence, FloatingIpName, Incarnation, NodeId, Operation, OperationKind,
    Outcome, Owner, Reason, SafetyRule, Step, StepResult,
};

/// The awaited condition of a step after an election.
const FIRST_REPORTS: &str = "the nodes to report to the new leader";

/// Timeout for the target to report that it holds the address. The move then continues anyway.
pub(crate) fn observe_limit(view: &View<'_>, progress: ProviderProgress) -> Duration {
    let held = (2 * view.timing.lease).max(Duration::from_secs(2));
    match progress {
        ProviderProgress::NotNeeded => held,
        ProviderProgress::Idle => held.max(provider_calls::move_limit(view)),
        ProviderProgress::Working => held.max(provider_calls::task_limit(view)),
    }
}

/// Timeout for an observer to reach the new owner. A provider may deliver the packets to neither
/// host for a while.
pub(crate) fn verify_limit(view: &View<'_>, ip: &FloatingIpSpec) -> Duration {
    let gap = if ip.reach().needs_calls() {
        2 * view.timing.provider_call
    } else {
        Duration::ZERO
    };
    view.timing.verify_timeout() + gap
}

/// Timeout for the announcements to settle. The move then continues anyway.
pub(crate) fn announce_limit(view: &View<'_>) -> Duration {
    (2 * view.timing.lease).max(Duration::from_secs(2))
}

pub(crate) fn next(view: &View<'_>, ip: &FloatingIpSpec, operation: &Operation) -> NextAction {
    let journal = Journal {
        view,
        ip,
        operation,
    };
    if operation.token.is_some() {
        journal.after_assignment()
    } else {
        journal.before_assignment()
    }
}

struct Journal<'a> {
    view: &'a View<'a>,
    ip: &'a FloatingIpSpec,
    operation: &'a Operation,
}

impl Journal<'_> {
    /// Drains and fences the old owner, and then assigns the address. Until then, the move can
    /// still change its target.
    fn before_assignment(&self) -> NextAction {
        let target = match self.target_fit() {
            // The target's grade and its replacement both depend on the other candidates.
            Fitness::Gone(_)
                if let Some(until) = self
                    .view
                    .awaits_first_reports(self.view.spec.candidates(self.ip)) =>
            {
                Fitness::Unknown { until }
            }
            fitness => fitness,
        };
        if let Fitness::Gone(why) = &target
            && let Some(commands) = self.abort_or_retarget(why)
        {
            return NextAction::propose([commands]);
        }

        match self.operation.current() {
            Some(Step::Drain) => self.drain(&target),
            Some(Step::Fence) => self.fence(&target),
            _ if self.operation.fence.is_none() => NextAction::propose([self.start(Step::Fence)]),
            _ => self.assign(&target),
        }
    }

    /// Confirms the new owner by the steps observe, announce and verify, and then closes the move.
    /// If the new owner is gone, the move closes at once as unverified.
    fn after_assignment(&self) -> NextAction {
        if let Some(why) = self.new_owner_gone() {
            let finish = self
                .operation
                .current()
                .map(|step| self.finish(step, StepResult::TimedOut, &why));
            return NextAction::propose(
                finish
                    .into_iter()
                    .chain([self.close(Outcome::Unverified)])
                    .collect::<Vec<_>>(),
            );
        }

        match self.operation.current() {
            Some(Step::Observe) => self.observe(),
            Some(Step::Announce) => self.announce(),
            Some(Step::Verify) => self.verify(),
            // Not expected: the other steps end before or with the assignment.
            Some(step) => NextAction::propose([self.finish(
                step,
                StepResult::Skipped,
                "not part of this move",
            )]),
            // No step is running. The end of a step and the start of the next are separate
            // commands, and only the first may have been committed.
            None if self.operation.step(Step::Announce).is_none() => {
                NextAction::propose([self.start(Step::Announce)])
            }
            None => match self
                .operation
                .step(Step::Verify)
                .and_then(|verify| verify.finished)
            {
                None => NextAction::propose([self.start(Step::Verify)]),
                Some((_, StepResult::Done)) => NextAction::propose([self.close(Outcome::Verified)]),
                Some(_) => NextAction::propose([self.close(Outcome::Unverified)]),
            },
        }
    }

    /// Drain step of a planned move: the old owner finishes its running requests under its lease.
    /// The fence begins when the owner has drained or is gone, or after `drain_timeout`.
    fn drain(&self, target: &Fitness) -> NextAction {
        let begin_fence = |result, detail: &str| {
            NextAction::propose([
                self.finish(Step::Drain, result, detail),
                self.start(Step::Fence),
            ])
        };
        let Some(from) = &self.operation.from else {
            return begin_fence(StepResult::Skipped, "there was no owner");
        };
        // At `silent_at` the owner counts as gone, unless it renews its lease before.
        let silent_at = match owner_state::of(self.view, self.ip, from) {
            OwnerState::Gone(loss) => return begin_fence(StepResult::Skipped, &loss.evidence),
            OwnerState::Alive { silent_at } => silent_at,
        };

        // Once the owner is fenced, a move to a lost target can no longer be aborted without an
        // outage. So wait until the target can be judged. For `Gone`, the caller has aborted the
        // move.
        if let Fitness::Unknown { until } = target {
            return NextAction::wait(Some(silent_at.min(*until)), FIRST_REPORTS);
        }

        let report = self.view.observed(from.node, &self.ip.name);
        if report.is_some_and(|view| view.drained == Some(from.token)) {
            return begin_fence(StepResult::Done, "nothing runs at the old owner any more");
        }
        let limit = self.since() + self.view.spec.policy.drain_timeout.0;
        if self.view.now >= limit {
            return begin_fence(
                StepResult::TimedOut,
                "something was still running at the old owner",
            );
        }
        let owner = self.view.name(from.node);
        NextAction::wait(
            Some(limit.min(silent_at)),
            format!("{owner} to finish its running requests"),
        )
    }

    fn fence(&self, target: &Fitness) -> NextAction {
        let (fence, detail) = match fenced(self.view, &self.ip.name, self.operation) {
            FenceProgress::Complete(fence, detail) => (fence, detail),
            FenceProgress::Waiting(wait) => return wait,
        };
        let complete = Command::CompleteFence {
            ip: self.ip.name.clone(),
            operation: self.operation.id,
            fence,
            detail,
        };
        match target {
            Fitness::Fit => NextAction::propose([complete, self.assign_command()]),
            Fitness::Unknown { .. } | Fitness::Gone(_) => NextAction::propose([complete]),
        }
    }

    fn assign(&self, target: &Fitness) -> NextAction {
        if let Some(wait) = wait_for_lost_holder(self.view, &self.ip.name) {
            return wait;
        }

        match target {
            Fitness::Fit => NextAction::propose([self.assign_command()]),
            Fitness::Unknown { until } => NextAction::wait(Some(*until), FIRST_REPORTS),
            Fitness::Gone(why) => {
                NextAction::wait(None, format!("a node that can take the address ({why})"))
            }
        }
    }

    /// Observe step: waits until the target holds the address, and a provider routes the address
    /// there.
    fn observe(&self) -> NextAction {
        let held = self
            .view
            .observed(self.operation.target, &self.ip.name)
            .and_then(|view| view.held);

        let target = self.view.name(self.operation.target);
        let routed = self.ip.reach().needs_calls();
        let limit = observe_limit(self.view, provider_calls::progress(self.view, self.ip));

        let progress = if held != self.operation.token {
            StepProgress::WaitingFor(format!("{target} to hold the address"))
        } else if !routed {
            StepProgress::Done(format!("{target} is seen to hold the address"))
        } else if self.is_spare_seen_at_target() {
            // The provider is asked about a spare too rarely to time its move.
            StepProgress::Done(format!("{target} holds the address, and gets its packets"))
        } else if provider_calls::route(self.view, &self.ip.name)
            == Route::To(self.operation.target)
        {
            StepProgress::Done(format!(
                "{target} is seen to hold the address, and the provider to route it there"
            ))
        } else {
            let why = provider_calls::obstacle(self.view, self.ip)
                .map(|why| format!(" ({why})"))
                .unwrap_or_default();
            StepProgress::WaitingFor(format!(
                "the provider to route the address to {target}{why}"
            ))
        };

        self.settle(Step::Observe, Some(Step::Announce), limit, progress)
    }

    /// The probes of a name go to its owner, and so show nothing about its records.
    fn is_spare_seen_at_target(&self) -> bool {
        let outside = || Outside::of(self.view, self.ip);
        self.ip.is_spare() && !self.ip.is_name() && outside().verifier().is_some()
    }

    /// Announce step: waits until no meeting instance announces a wrong address.
    fn announce(&self) -> NextAction {
        let progress = if self.ip.is_spare() {
            StepProgress::Done(String::new())
        } else if let Some(line) = misannounced(self.view).first() {
            StepProgress::WaitingFor(line.clone())
        } else if !self.view.spec.media.enabled {
            StepProgress::Done(String::new())
        } else if self
            .view
            .awaits_first_reports(self.view.serving_nodes())
            .is_some()
        {
            StepProgress::WaitingFor(FIRST_REPORTS.to_owned())
        } else {
            let detail = "every meeting instance that is read back announces what it should";
            StepProgress::Done(detail.to_owned())
        };

        let limit = announce_limit(self.view);
        self.settle(Step::Announce, Some(Step::Verify), limit, progress)
    }

    /// Verify step: waits until the farthest observer sees the new token, and reaches every port.
    fn verify(&self) -> NextAction {
        let can_probe = |node: &NodeSpec| grade::can_probe(self.view, self.ip, node);
        let observers = self.view.spec.nodes.iter().filter(|node| can_probe(node));

        let progress = match Outside::of(self.view, self.ip).verifier() {
            // The probes of a name reach its owner whatever the records say.
            _ if self.ip.is_name() && provider_calls::pending(self.view, self.ip).is_some() => {
                StepProgress::WaitingFor("the records to point to the new owner".to_owned())
            }
            // An observer that has not reported yet may be the farthest.
            Some(_) if self.view.awaits_first_reports(observers).is_some() => {
                StepProgress::WaitingFor(FIRST_REPORTS.to_owned())
            }
            Some(node) => StepProgress::Done(format!(
                "{} reached the address and saw the new token",
                node.name
            )),
            None if self.view.state.closure(&self.ip.name).is_some() => {
                StepProgress::Done("it is closed, so no node probes it".to_owned())
            }
            None if !self.view.spec.nodes.iter().any(can_probe) => StepProgress::Done(
                "the provider says so; every node has the address itself, and none can look \
                 from outside"
                    .to_owned(),
            ),
            None => StepProgress::WaitingFor(
                "another node to see the new token through the address".to_owned(),
            ),
        };

        let limit = verify_limit(self.view, self.ip) + self.route_lag();
        self.settle(Step::Verify, None, limit, progress)
    }

    /// Returns for how long in this step the packets have gone to a former owner, although the
    /// provider shows the new route.
    fn route_lag(&self) -> Duration {
        let is_shown = self.ip.reach().needs_calls()
            && provider_calls::route(self.view, &self.ip.name) == Route::To(self.operation.target);
        if !is_shown {
            return Duration::ZERO;
        }

        let until = Outside::of(self.view, self.ip).other_node_responded_until();
        let lag = until.map_or(Duration::ZERO, |until| until.since(self.since()));
        lag.min(provider_calls::task_limit(self.view))
    }

    /// Finishes a step when its condition holds or its time is up. Then starts the next step or
    /// closes the operation.
    fn settle(
        &self,
        step: Step,
        then: Option<Step>,
        limit: Duration,
        progress: StepProgress,
    ) -> NextAction {
        let limit = self.since() + limit;
        let (result, detail) = match progress {
            StepProgress::Done(detail) => (StepResult::Done, detail),
            StepProgress::WaitingFor(missing) if self.view.now >= limit => (
                StepResult::TimedOut,
                format!("waited in vain for {missing}"),
            ),
            StepProgress::WaitingFor(missing) => return NextAction::wait(Some(limit), missing),
        };

        let (view, ip, operation) = (self.view, self.ip, self.operation);
        let mut commands = vec![self.finish(step, result, &detail)];
        match (then, result) {
            (Some(next), _) => commands.push(self.start(next)),
            (None, StepResult::Done) => {
                commands.extend(results::passed(view, ip, operation));
                commands.push(self.close(Outcome::Verified));
            }
            (None, _) => {
                commands.extend(results::failed(view, ip, operation, &detail));
                commands.push(self.close(Outcome::Unverified));
            }
        }
        NextAction::propose(commands)
    }

    /// Whether the target can still take the address. Never returns `Unknown`: the caller turns
    /// `Gone` into that while a new leader lacks reports.
    fn target_fit(&self) -> Fitness {
        let Some(node) = self.view.node(self.operation.target) else {
            return Fitness::Gone("the target is not in the specification any more".to_owned());
        };

        // The withdrawal of a changed address names a placeholder while no candidate runs.
        if self.ip.is_fixed() && !self.view.spec.is_candidate(self.ip, node.id) {
            return Fitness::Gone(format!("the host of {} lacks the address", node.name));
        }

        // The state rejects an assignment to any incarnation but the node's current one.
        let recorded = self
            .view
            .state
            .nodes
            .get(&node.id)
            .map(|recorded| recorded.incarnation);
        if recorded != Some(self.operation.target_incarnation) {
            return Fitness::Gone(format!("{} has restarted", node.name));
        }

        // The guardian, a second process on the target's host, reports such an exit.
        let has_exited = self
            .view
            .leader_term
            .reports
            .has_ended(node.id, self.operation.target_incarnation);
        let owner_still_serves = self.operation.current() == Some(Step::Drain);

        let unready = self.why_unready(node);

        // Abandon an unready target if the owner still serves, or if another candidate is ready.
        let other_is_ready = || {
            self.other_target(OldSite::Excluded)
                .is_some_and(|other| other.is_ready)
        };
        let mut obstacle = rules::absent(self.view, node);
        if obstacle.is_none() && unready.is_some() && (owner_still_serves || other_is_ready()) {
            obstacle = unready;
        }

        match obstacle {
            None => Fitness::Fit,
            // An operator may insist on the target, unless its process is known to have exited.
            Some(_)
                if self.operation.overrides.contains(&SafetyRule::TargetReady) && !has_exited =>
            {
                Fitness::Fit
            }
            Some(why) => Fitness::Gone(why),
        }
    }

    /// Returns why the target would probably not serve the address. Three kinds of move ignore its
    /// faults, and only need it to be prepared.
    fn why_unready(&self, node: &NodeSpec) -> Option<String> {
        // A move for a fault has compared the grades at its start. They are not compared again,
        // because the former owner looks better as soon as it is fenced.
        let is_for_fault = self.operation.reason == Reason::Unreachable;

        // After a reload or a crash, a routed address goes to the next process of the same node.
        // The probes that failed in between are no evidence about that successor.
        let from = self.operation.from.as_ref();
        let stays = self.ip.reach().is_routed() && from.is_some_and(|from| from.node == node.id);
        let is_successor = stays && self.operation.reason == Reason::OwnerStopped;

        // The decision has weighed its own faults. It is prepared sooner than a route changes.
        if stays && self.operation.reason == Reason::OwnerRestarted {
            return None;
        }

        // A rehearsal exists to find faults.
        if is_for_fault || is_successor || self.ip.is_spare() {
            rules::unprepared(self.view, node)
        } else {
            rules::unready(self.view, self.ip, node)
        }
    }

    /// Handles a target that is lost before it gets the token. Aborts the move if the owner is
    /// healthy or the address is a spare, and picks another target otherwise.
    fn abort_or_retarget(&self, why: &str) -> Option<Command> {
        let drains = self.operation.current() == Some(Step::Drain);
        let other = self.other_target(OldSite::Excluded);
        if drains || self.ip.is_spare() || (other.is_none() && self.owner_is_healthy()) {
            return Some(Command::AbortOperation {
                ip: self.ip.name.clone(),
                operation: self.operation.id,
                detail: format!("the target is gone before the owner was touched: {why}"),
            });
        }

        // The address is unserved and no other site has a candidate. The old site may have
        // recovered, and trying it costs no service.
        let other = other.or_else(|| self.other_target(OldSite::Allowed))?;
        Some(Command::Retarget {
            ip: self.ip.name.clone(),
            operation: self.operation.id,
            target: other.node,
            target_incarnation: other.incarnation,
            detail: why.to_owned(),
        })
    }

    /// Whether the old owner could continue if the move were aborted.
    fn owner_is_healthy(&self) -> bool {
        let Some(from) = &self.operation.from else {
            return false;
        };
        self.operation.fence.is_none() && !owner_state::of(self.view, self.ip, from).is_gone()
    }

    /// Returns the best alternative target and whether it is ready. Prefers a node that passes all
    /// rules. Falls back to any live node, because the address is already unserved. `old_site`
    /// matters only for a move away from an unhealthy site.
    fn other_target(&self, old_site: OldSite) -> Option<OtherTarget> {
        let view = self.view;
        let old = self.operation.from.as_ref();
        let must_leave_site =
            self.operation.reason == Reason::SiteUnhealthy && old_site == OldSite::Excluded;
        let owner_site = old.and_then(|old| view.site_of(old.node));
        // Among equally able nodes, prefer the lost target's site, and try the old owner last.
        let preference = Preference {
            near: view.site_of(self.operation.target),
            first: None,
            last: old.map(|old| old.node),
            ..Preference::default()
        };

        // The move has begun already, so the pause and the breaker, which limit automatic moves,
        // must not apply again. The rules therefore judge it as a manual placement.
        let urgency = MoveUrgency {
            automatic: false,
            unserved: true,
            reason: self.operation.reason,
        };

        let present = placement::ranked(view, self.ip, preference)
            .into_iter()
            .filter(|node| {
                let wrong_site = must_leave_site && Some(&node.site) == owner_site;
                rules::absent(view, node).is_none() && !wrong_site
            });

        let candidates = present.filter_map(|node| {
            placement::candidate(
                view,
                self.ip,
                node,
                OperationKind::Placement,
                urgency,
                &self.operation.overrides,
            )
        });

        // The present target counts as an alternative if it has restarted since.
        let target = (self.operation.target, self.operation.target_incarnation);
        let others =
            candidates.filter(|candidate| (candidate.node, candidate.incarnation) != target);
        let candidates: Vec<_> = others.collect();
        let best = candidates
            .iter()
            .find(|candidate| candidate.passes())
            .or_else(|| candidates.first())?;
        let is_ready = view
            .node(best.node)
            .is_some_and(|node| rules::unready(view, self.ip, node).is_none());
        Some(OtherTarget {
            node: best.node,
            incarnation: best.incarnation,
            is_ready,
        })
    }

    /// Returns the evidence if the new owner has failed too. This move then ends, so that the next
    /// can begin.
    fn new_owner_gone(&self) -> Option<String> {
        let owner: Option<&Owner> = self.view.owner(&self.ip.name);
        let Some(owner) = owner.filter(|owner| Some(owner.token) == self.operation.token) else {
            return Some("the new owner is not the owner any more".to_owned());
        };

        match owner_state::of(self.view, self.ip, owner) {
            OwnerState::Gone(loss) => Some(loss.evidence),
            OwnerState::Alive { .. } => None,
        }
    }

    /// Returns the time at which this leader first saw the current step.
    fn since(&self) -> BootTime {
        self.view
            .leader_term
            .timeline
            .step_since(&self.ip.name)
            .unwrap_or(self.view.now)
    }

    fn start(&self, step: Step) -> Command {
        Command::StartStep {
            ip: self.ip.name.clone(),
            operation: self.operation.id,
            step,
        }
    }

    fn assign_command(&self) -> Command {
        Command::Assign {
            ip: self.ip.name.clone(),
            operation: self.operation.id,
        }
    }

    fn finish(&self, step: Step, result: StepResult, detail: &str) -> Command {
        assert!(
            !matches!(step, Step::Fence | Step::Move),
            "{step} ends by a command of its own"
        );
        Command::FinishStep {
            ip: self.ip.name.clone(),
            operation: self.operation.id,
            step,
            result,
            detail: detail.to_owned(),
        }
    }

    fn close(&self, outcome: Outcome) -> Command {
        Command::CloseOperation {
            ip: self.ip.name.clone(),
            operation: self.operation.id,
            outcome,
        }
    }
}

/// A node that could replace the target of a move.
struct OtherTarget {
    node: NodeId,
    incarnation: Incarnation,
    is_ready: bool,
}

/// Whether an address may return to the site that it left because of unhealthy upstreams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OldSite {
    /// The address must go to another site.
    Excluded,
    /// The address may stay at the old site, on any node.
    Allowed,
}

/// Whether a target can still take the address.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Fitness {
    Fit,
    /// This leader is new and lacks the reports to judge the target.
    Unknown {
        until: BootTime,
    },
    Gone(String),
}

/// The state of a step that waits for a condition. The texts go into the journal.
enum StepProgress {
    Done(String),
    WaitingFor(String),
}

/// The state of the fence step.
pub(crate) enum FenceProgress {
    /// The old owner can no longer serve. The text gives the proof.
    Complete(Fence, String),
    Waiting(NextAction),
}

/// Checks whether the old owner is fenced: by its release, by an operator's attestation, or by the
/// end of its leases.
pub(crate) fn fenced(view: &View<'_>, ip: &FloatingIpName, operation: &Operation) -> FenceProgress {
    if let Some(wait) = wait_for_lost_holder(view, ip) {
        return FenceProgress::Waiting(wait);
    }
    let Some(from) = &operation.from else {
        return FenceProgress::Complete(Fence::NoOwner, "there was no owner".to_owned());
    };

    let lease_manager = &view.leader_term.lease_manager;
    if lease_manager.is_released(ip, from) {
        let detail = format!("token {} was released", from.token);
        return FenceProgress::Complete(Fence::Released, detail);
    }
    // With a forced move, the operator can attest that the old owner's host is off. Only the leader
    // that took the request knows this.
    if view.leader_term.placement.attested.get(ip) == Some(&operation.id) {
        let detail = format!("{} attested that the machine is off", operation.by);
        return FenceProgress::Complete(Fence::Attested, detail);
    }

    // By this time, the leases from this and all earlier leaders have ended, even on a slow clock.
    let leases_end = view.fence_at(ip);
    if view.now < leases_end {
        let awaited = format!(
            "{} to release token {}, or its lease to end",
            view.name(from.node),
            from.token
        );
        return FenceProgress::Waiting(NextAction::wait(Some(leases_end), awaited));
    }

    // A log entry that is not applied yet may have allowed a longer lease. `leases_end` has passed,
    // so this wait sets no timer.
    if !view.leader_term.caught_up {
        let awaited = "this leader to apply the entries committed before its election";
        return FenceProgress::Waiting(NextAction::wait(Some(leases_end), awaited));
    }

    let detail = format!("every lease of token {} has ended", from.token);
    FenceProgress::Complete(Fence::LeaseEnded, detail)
}

/// Returns the wait for a node that a forced recovery has left behind. That node may have got the
/// address later than the survivor knows, so no news of the known owner ends this wait.
fn wait_for_lost_holder(view: &View<'_>, ip: &FloatingIpName) -> Option<NextAction> {
    long_leases::of_silent_holder(view, ip).filter(|lease| lease.token.is_none())?;
    let awaited = "the long lease that a lost node may have to end";
    Some(NextAction::wait(Some(view.fence_at(ip)), awaited))
}

/// Whether a command revokes the owner's right to renew.
pub(crate) fn revokes(command: &Command) -> bool {
    matches!(
        command,
        Command::BeginOperation { .. }
            | Command::StartStep {
                step: Step::Fence,
                ..
            }
    )
}

/// Returns one line for each instance that announces the wrong address.
pub(crate) fn misannounced(view: &View<'_>) -> Vec<String> {
    let announced = view.heard_reports().flat_map(|report| &report.announced);
    // Each node of a site reports the same instance.
    let mut listed = std::collections::BTreeSet::new();
    let wrong = announced.filter_map(|seen| {
        let expected = view.index.expected_announcement(&seen.upstream)?;
        (expected != seen.address && listed.insert(&seen.upstream)).then(|| {
            format!(
                "{} to announce {expected} (it announces {})",
                seen.upstream, seen.address
            )
        })
    });
    wrong.collect()
}
