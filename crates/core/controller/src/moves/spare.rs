//! Decides where a spare address goes (see `twinsite_model::spec::spares`).
//!
//! A spare visits each candidate whose rehearsal is due, and then rests at the node that would take
//! over. Its moves use the ordinary journal. No decision about another address waits for them.

use super::provider_calls::{self, Route};
use super::{owner_state, placement, rules};
use crate::evidence::grade::{self, Outside};
use crate::evidence::service::{self, Service};
use crate::evidence::view::View;
use crate::operator::OperatorRefusal;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{
    Command, FloatingIpName, MoveResult, NodeId, Operation, OperationKind, Outcome, Reason,
};

/// Age at which a passed rehearsal is repeated.
const INTERVAL: Duration = Duration::from_hours(7 * 24);
/// Age at which a failed rehearsal is repeated.
const RETRY_INTERVAL: Duration = Duration::from_hours(1);
/// Pause after a real move at a provider, in multiples of the timeout of a call. By default that is
/// the minute in which the move's requests count against the rate limit.
const CALLS_AFTER_REAL_MOVE: u32 = 6;

/// The next step for a spare without a running move.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum SpareDecision {
    Rest,
    /// A rehearsal may be due, and cannot begin for this reason.
    Wait(String),
    Propose(Box<Command>),
}

pub(crate) fn decide(view: &View<'_>, spare: &FloatingIpSpec) -> SpareDecision {
    // While a change of the specification is pending, the other address may be missing.
    let Some(ip) = view.spec.rehearsed_by(spare) else {
        return SpareDecision::Rest;
    };
    if let Some(why) = obstacle(view, ip) {
        return SpareDecision::Wait(why);
    }

    let rehearsals = Rehearsals { view, ip, spare };
    if let Some(command) = rehearsals.failure_at_rest() {
        return SpareDecision::Propose(Box::new(command));
    }
    if let Some(why) = rehearsals.reason_to_pause() {
        return SpareDecision::Wait(why);
    }

    let target = rehearsals.due_target().or_else(|| rehearsals.rest_target());
    if let Some(command) = target.and_then(|(node, why)| rehearsals.begin(node, why)) {
        return SpareDecision::Propose(Box::new(command));
    }

    let mut candidates = view.spec.candidates(ip);
    if candidates.all(|node| rehearsals.why_due(node.id).is_none()) {
        return SpareDecision::Rest;
    }
    let mut candidates = view.spec.candidates(ip);
    let unfit = candidates
        .find_map(|node| rules::unfit(view, ip, node).or_else(|| inability(view, spare, node.id)));
    unfit.map_or(SpareDecision::Rest, SpareDecision::Wait)
}

/// Returns the command for an operator's request, which names an address or its spare.
pub(crate) fn request(view: &View<'_>, name: &FloatingIpName) -> Result<Command, OperatorRefusal> {
    let named = view.ip(name);
    let named = named.ok_or_else(|| OperatorRefusal::UnknownFloatingIp(name.clone()))?;
    let ip = view.spec.rehearsed_by(named).unwrap_or(named);
    let spare = view.spec.spare_for(ip);
    let spare = spare.ok_or_else(|| OperatorRefusal::NoSpare(name.clone()))?;

    if view.awaits_first_reports(&view.spec.nodes).is_some() {
        return Err(OperatorRefusal::LeaderYoung);
    }
    match obstacle(view, ip) {
        Some(why) => Err(OperatorRefusal::CannotRehearse(why)),
        None => Ok(Command::RequestRehearsal {
            spare: spare.name.clone(),
        }),
    }
}

/// Returns why the failover of an address must not be rehearsed now.
fn obstacle(view: &View<'_>, ip: &FloatingIpSpec) -> Option<String> {
    let is_paused = view.state.pause.is_some() || view.spec.policy.observe_only;
    let is_starting = view.awaits_first_reports(&view.spec.nodes).is_some();
    let mut ips = view.spec.service_ips();
    let moving = ips.find(|other| view.operation(&other.name).is_some());

    if is_paused {
        Some("automatic moves are paused".to_owned())
    } else if view.state.drill.is_some() {
        Some("a drill runs".to_owned())
    } else if is_starting {
        Some("the leader awaits the reports of the nodes".to_owned())
    } else if let Some(moving) = moving {
        Some(format!("{} is moving", moving.name))
    } else if !is_confirmed(view, ip) {
        Some(format!("no probe confirms that {} is served", ip.name))
    } else {
        provider_calls::unmovable(view, ip)
    }
}

/// Returns why a node reports that it could not hold a spare. That is not recorded as a result,
/// because it also holds for a moment after each start and each change.
pub(crate) fn inability(view: &View<'_>, spare: &FloatingIpSpec, node: NodeId) -> Option<String> {
    let why = view.observed(node, &spare.name)?.unable.as_ref()?;
    Some(format!(
        "{} cannot hold {}: {why}",
        view.name(node),
        spare.name
    ))
}

/// Whether an address works, and so do its observers. Only then does a failed probe of its spare
/// say something about the spare's host.
pub(super) fn is_confirmed(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    let mut nodes = view.spec.nodes.iter();
    let can_be_probed = nodes.any(|node| grade::can_probe(view, ip, node));
    let is_probed = Outside::of(view, ip).verifier().is_some();
    matches!(service::of(view, ip), Service::Served(_)) && (is_probed || !can_be_probed)
}

struct Rehearsals<'a> {
    view: &'a View<'a>,
    /// The address whose failover is rehearsed.
    ip: &'a FloatingIpSpec,
    spare: &'a FloatingIpSpec,
}

impl<'a> Rehearsals<'a> {
    /// Returns the record of a failure, once the probes of the resting spare have failed for the
    /// long delay.
    fn failure_at_rest(&self) -> Option<Command> {
        let holder = self.holder().filter(|node| self.has_passed(*node))?;
        let outside = Outside::of(self.view, self.spare);
        if !outside.is_silent_for(self.view.timing.detection_time()) {
            return None;
        }

        Some(Command::RecordMoveResult {
            ip: self.spare.name.clone(),
            node: holder,
            took: None,
            failure: Some(outside.outage()?),
        })
    }

    /// Returns why the next move of the spare must wait for the end of earlier work.
    fn reason_to_pause(&self) -> Option<String> {
        let view = self.view;
        let settling_time = CALLS_AFTER_REAL_MOVE * view.timing.provider_call;
        if self.ip.reach().needs_calls() && self.has_moved_within(self.ip, settling_time) {
            return Some(format!("{} has just moved", self.ip.name));
        }

        // The time of a move must not include the wait for the provider's last task.
        let route = provider_calls::route(view, &self.spare.name);
        let is_unsettled = self.spare.reach().needs_calls() && route == Route::Unsettled;
        let has_error = provider_calls::obstacle(view, self.spare).is_some();
        if is_unsettled && (!has_error || self.has_spare_just_moved()) {
            let name = &self.spare.name;
            return Some(format!(
                "the provider has not shown the route of {name} yet"
            ));
        }

        let last = self.last_move(self.spare);
        let last = last.filter(|made| made.reason == Reason::Rehearsal)?;
        let (_, outcome) = last.ended?;
        let began = last.steps.first()?.started;
        let result = self.result(last.target).filter(|result| result.at >= began);
        let is_inconclusive = outcome != Outcome::Verified && result.is_none();
        (is_inconclusive && self.has_spare_just_moved())
            .then(|| "the last rehearsal was interrupted, and is repeated soon".to_owned())
    }

    /// Returns the next node of a round of rehearsals, with the reason. The node that would take
    /// over comes last, because the spare stays there.
    fn due_target(&self) -> Option<(NodeId, &'static str)> {
        let holder = self.view.owner(&self.spare.name).map(|owner| owner.node);
        let standby = self.standby();
        let due = self
            .fit_candidates()
            .filter_map(|node| Some((node.id, self.why_due(node.id)?)));
        let (node, why) =
            due.min_by_key(|(node, _)| (Some(*node) == holder, Some(*node) == standby))?;

        let must_leave_first = Some(node) == holder && self.has_passed(node);
        if !must_leave_first {
            return Some((node, why));
        }
        let mut others = self.fit_candidates().filter(|other| other.id != node);
        let other = others.find(|other| self.has_passed(other.id))?;
        Some((other.id, why))
    }

    /// Returns the node that would take over, if the spare should go there now.
    fn rest_target(&self) -> Option<(NodeId, &'static str)> {
        let (view, spare) = (self.view, self.spare);
        let standby = self.standby()?;
        let owner = view.owner(&spare.name).map(|owner| owner.node);

        if owner == Some(standby) {
            let route = provider_calls::route(view, &spare.name);
            let is_misrouted = route != Route::To(standby) && route != Route::Unsettled;
            let needs_repair =
                self.holder().is_none() || (is_misrouted && self.has_passed(standby));
            return needs_repair.then_some((standby, "the spare has left its node"));
        }

        // The ranking of the standbys may change often, and the spare must not follow each change.
        let real_owner = view.owner(&self.ip.name).map(|owner| owner.node);
        let tests_a_standby = owner.is_some() && owner != real_owner;
        if tests_a_standby && self.has_spare_just_moved() {
            return None;
        }
        Some((standby, "this node would take over"))
    }

    /// Returns why a candidate needs a rehearsal.
    fn why_due(&self, node: NodeId) -> Option<&'static str> {
        let Some(result) = self.result(node) else {
            return Some("the failover to this node has not been rehearsed yet");
        };
        let age = self.view.wall().since(result.at);
        let has_failed = result.failure.is_some();

        // Only a move from a node that has passed is known to change the route.
        let mut others = self.fit_candidates().filter(|other| other.id != node);
        let can_be_timed = !has_failed && others.any(|other| self.has_passed(other.id));

        if result.is_outdated {
            Some("an operator has asked for a rehearsal, or the hosts have changed")
        } else if self.have_credentials_changed(result) {
            Some("the credentials for the provider have changed")
        } else if has_failed && age >= RETRY_INTERVAL {
            Some("the last rehearsal has failed")
        } else if age >= INTERVAL {
            Some("the last rehearsal is a week old")
        } else if result.took.is_none() && can_be_timed {
            Some("no move to this node has been timed yet")
        } else {
            None
        }
    }

    fn have_credentials_changed(&self, result: &MoveResult) -> bool {
        let reports = self.view.heard_reports();
        let mut times = reports.filter_map(|it| it.floating_ips.get(&self.ip.name)?.credentials_at);
        // A file with a time in the future would cause rehearsals without end.
        times.any(|changed_at| result.at < changed_at && changed_at <= self.view.wall())
    }

    fn begin(&self, target: NodeId, why: &str) -> Option<Command> {
        Some(Command::BeginOperation {
            ip: self.spare.name.clone(),
            kind: OperationKind::Placement,
            reason: Reason::Rehearsal,
            evidence: vec![why.to_owned()],
            from: self.view.owner(&self.spare.name).map(|owner| owner.token),
            target,
            target_incarnation: self.view.state.nodes.get(&target)?.incarnation,
            overrides: Vec::new(),
            detection: Duration::ZERO,
            is_attempt: false,
        })
    }

    /// Returns the node that would take over the real address, unless it cannot hold the spare.
    fn standby(&self) -> Option<NodeId> {
        let ranked = placement::standbys(self.view, self.ip).into_iter();
        let mut fit = ranked.filter(|node| rules::unfit(self.view, self.ip, node).is_none());
        let node = fit.next()?.id;
        inability(self.view, self.spare, node)
            .is_none()
            .then_some(node)
    }

    /// Returns the candidates without a known fault. Other alarms name the faults of the rest.
    fn fit_candidates(&self) -> impl Iterator<Item = &'a NodeSpec> {
        let candidates = self.view.spec.candidates(self.ip);
        candidates
            .filter(|node| rules::unfit(self.view, self.ip, node).is_none())
            .filter(|node| inability(self.view, self.spare, node.id).is_none())
    }

    /// Returns the spare's owner, unless it is gone.
    fn holder(&self) -> Option<NodeId> {
        let owner = self.view.owner(&self.spare.name)?;
        let is_gone = owner_state::of(self.view, self.spare, owner).is_gone();
        (!is_gone).then_some(owner.node)
    }

    fn result(&self, node: NodeId) -> Option<&'a MoveResult> {
        self.view.state.move_result(&self.spare.name, node)
    }

    fn has_passed(&self, node: NodeId) -> bool {
        self.result(node).is_some_and(|it| it.failure.is_none())
    }

    fn last_move(&self, ip: &FloatingIpSpec) -> Option<&'a Operation> {
        let mut moves = self.view.state.history.iter().rev();
        moves.find(|made| made.ip == ip.name).map(AsRef::as_ref)
    }

    fn has_spare_just_moved(&self) -> bool {
        self.has_moved_within(self.spare, provider_calls::move_limit(self.view))
    }

    fn has_moved_within(&self, ip: &FloatingIpSpec, time: Duration) -> bool {
        let ended = self.last_move(ip).and_then(|made| made.ended);
        ended.is_some_and(|(at, _)| self.view.wall().since(at) < time)
    }
}
