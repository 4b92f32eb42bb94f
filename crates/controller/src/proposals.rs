//! Tracks proposals from submission to outcome. An operator request is a proposal with a waiting caller.

use crate::controller::Controller;
use crate::input::{CallId, ControllerEffect, ProposalFailure, ProposalId};
use crate::leader_term::{PendingProposal, Subject};
use crate::operator::{OperatorAction, OperatorAnswer, OperatorRefusal, OperatorRequest};
use crate::view::View;
use crate::{drills, journal, manual_moves, records, redis};
use twinsite_model::{
    ApplyResult, BootTime, Command, MoveKind, NodeId, OperationKind, Proposal, Reason, RedisCommand, Refusal,
    State, WallTime, apply,
};

impl Controller {
    /// Proposes commands for one subject, in order. Skips them if the subject has a pending proposal or is
    /// backing off. Returns whether they were proposed.
    pub(crate) fn propose_own(
        &mut self,
        now: BootTime,
        wall: WallTime,
        subject: &Subject,
        commands: Vec<Command>,
        effects: &mut Vec<ControllerEffect>,
    ) -> bool {
        let may = self.leader_term.as_ref().is_some_and(|leader_term| leader_term.may_propose(now, subject));
        if !may {
            return false;
        }
        for command in commands {
            let revokes = match (&command, subject) {
                (command, Subject::Journal(ip)) if journal::revokes(command) => Some(ip.clone()),
                _ => None,
            };
            let fails_over = matches!(
                &command,
                Command::BeginOperation { kind: OperationKind::Failover, reason, .. }
                    if *reason != Reason::OwnerStopped
            );
            let pending = PendingProposal { revokes, fails_over, ..PendingProposal::own(subject.clone()) };
            self.submit(pending, Proposal::by_controller(wall, command), effects);
        }
        true
    }

    fn submit(&mut self, pending: PendingProposal, proposal: Proposal, effects: &mut Vec<ControllerEffect>) {
        let ticket = self.next_proposal_id();
        let Some(leader_term) = &mut self.leader_term else { return };
        leader_term.add_proposal(ticket, pending);
        effects.push(ControllerEffect::Propose { ticket, term: leader_term.term, proposal });
    }

    /// Handles the outcome of a proposal, which may be "unknown".
    pub(crate) fn proposal_done(
        &mut self,
        now: BootTime,
        ticket: ProposalId,
        outcome: Result<ApplyResult, ProposalFailure>,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let next = ProposalId(self.tickets + 1);
        let Some(leader_term) = &mut self.leader_term else { return };
        let Some(pending) = leader_term.remove_proposal(ticket) else { return };
        let done = matches!(&outcome, Ok(ApplyResult { result: Ok(_), .. }));
        if let Ok(applied) = &outcome {
            leader_term.conclusive(ticket);
            if let (Ok(apply::Effect::Began(operation)), Some(ip)) = (&applied.result, &pending.attests) {
                leader_term.attested.insert(ip.clone(), *operation);
            }
        }
        if let Some(ip) = pending.revokes {
            match &outcome {
                Ok(applied) if done => leader_term.revocation_applied(ip, ticket, applied.revision),
                Ok(_) | Err(ProposalFailure::NotDone) => {
                    leader_term.lease_manager.revocation_settled(&ip, ticket);
                }
                Err(ProposalFailure::Unknown) => leader_term.revocation_unknown(ip, ticket, next),
            }
        }
        if done {
            leader_term.succeeded(&pending.subject);
            if let Some(ip) = pending.calls_off {
                leader_term.called_off.insert(ip, now);
            }
        } else {
            leader_term.failed(now, &pending.subject);
            if pending.subject == Subject::Verdicts {
                leader_term.opinions.count_all_again();
            }
        }
        if let Some(call) = pending.call {
            effects.push(ControllerEffect::AnswerOperator { call, answer: answer(outcome) });
        }
    }

    /// Proposes the records that follow from a node's latest report: its incarnation and the announcements
    /// that it read back.
    pub(crate) fn propose_records(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        node: NodeId,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let (Some(spec), Some(leader_term)) = (&state.spec, &self.leader_term) else { return };
        let (timing, index) = (&self.timing, &self.index);
        let view = View { leader_term, index, state, spec, timing, now, wall };
        let Some((_, report)) = leader_term.report(node) else { return };
        for (subject, command) in records::from_report(&view, report) {
            self.propose_own(now, wall, &subject, vec![command], effects);
        }
    }

    /// Handles an operator request.
    pub(crate) fn operator(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        call: CallId,
        request: OperatorRequest,
        effects: &mut Vec<ControllerEffect>,
    ) {
        match self.prepare(now, wall, state, call, &request) {
            Ok(PreparedRequest::Known(answer)) => {
                effects.push(ControllerEffect::AnswerOperator { call, answer: Ok(answer) });
            }
            // Reject the command before it enters the log, because a member with an older version could not decode it.
            Ok(PreparedRequest::Propose(_, command)) if command.required_format() > state.format => {
                let refusal = Refusal::FormatTooNew(command.required_format()).into();
                effects.push(ControllerEffect::AnswerOperator { call, answer: Err(refusal) });
            }
            Ok(PreparedRequest::Propose(pending, command)) => {
                let OperatorRequest { by, request, expected_revision, .. } = request;
                let proposal = Proposal { at: wall, by, request, expected_revision, command: *command };
                self.submit(*pending, proposal, effects);
            }
            Err(refusal) => effects.push(ControllerEffect::AnswerOperator { call, answer: Err(refusal) }),
        }
    }

    fn prepare(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        call: CallId,
        request: &OperatorRequest,
    ) -> Result<PreparedRequest, OperatorRefusal> {
        if self.term().is_none() {
            return Err(OperatorRefusal::NotLeader);
        }
        let (Some(spec), Some(leader_term)) = (&state.spec, &mut self.leader_term) else {
            return Err(OperatorRefusal::NoSpec);
        };
        if let Some(revision) = request.request.as_ref().and_then(|id| state.request(id)) {
            return Ok(PreparedRequest::Known(OperatorAnswer::Repeated { revision }));
        }
        let pending = PendingProposal { call: Some(call), ..PendingProposal::own(Subject::Request(call)) };
        let plain = |command| Ok(PreparedRequest::Propose(Box::new(pending.clone()), Box::new(command)));
        match &request.action {
            OperatorAction::Move(wanted) => {
                leader_term.called_off.remove(&wanted.ip);
                let view =
                    View { leader_term, index: &self.index, state, spec, timing: &self.timing, now, wall };
                let command = manual_moves::begin(&view, wanted)?;
                let attests = matches!(wanted.kind, MoveKind::Forced { attested: true });
                // Use the journal's subject, so that no automatic decision overtakes the request.
                let pending = PendingProposal {
                    subject: Subject::Journal(wanted.ip.clone()),
                    revokes: Some(wanted.ip.clone()),
                    attests: attests.then(|| wanted.ip.clone()),
                    ..pending
                };
                Ok(PreparedRequest::Propose(Box::new(pending), Box::new(command)))
            }
            OperatorAction::Abort { ip, detail } => {
                let entry = state.floating_ips.get(ip);
                let entry = entry.ok_or_else(|| OperatorRefusal::UnknownFloatingIp(ip.clone()))?;
                let running = entry.operation.as_ref();
                let running = running.ok_or_else(|| OperatorRefusal::NoOperation(ip.clone()))?;
                let command =
                    Command::AbortOperation { ip: ip.clone(), operation: running.id, detail: detail.clone() };
                let pending = PendingProposal { calls_off: Some(ip.clone()), ..pending };
                Ok(PreparedRequest::Propose(Box::new(pending), Box::new(command)))
            }
            OperatorAction::Pause { duration, reason } => {
                let until = wall.max(state.wall).plus(duration.unwrap_or(spec.policy.pause_default.0));
                plain(Command::Pause { until, reason: reason.clone() })
            }
            OperatorAction::Resume => plain(Command::Resume { expired: false }),
            OperatorAction::SetDrain { upstream, draining, timeout } => {
                let deadline = timeout.map(|timeout| wall.max(state.wall).plus(timeout));
                plain(Command::SetDrain { upstream: upstream.clone(), draining: *draining, deadline })
            }
            OperatorAction::ResetBreaker => plain(Command::ResetBreaker),
            OperatorAction::ApplySpec(spec) => plain(Command::ApplySpec { spec: spec.clone() }),
            OperatorAction::PutNode(node) => match apply::id_in_use(spec, node) {
                Some(refusal) => Err(refusal.into()),
                None => plain(Command::PutNode { node: node.clone() }),
            },
            OperatorAction::WithdrawCertificate { serial, reason } => {
                plain(Command::WithdrawCertificate { serial: serial.clone(), reason: reason.clone() })
            }
            OperatorAction::Acme(command) => plain(Command::Acme(command.clone())),
            OperatorAction::RetireNode(node) => plain(Command::RetireNode { node: *node }),
            OperatorAction::SwitchRedis { to, why } => {
                let view =
                    View { leader_term, index: &self.index, state, spec, timing: &self.timing, now, wall };
                if !redis::may_switch(&view, *to)? {
                    return Ok(PreparedRequest::Known(OperatorAnswer::Unchanged {
                        revision: state.revision,
                    }));
                }
                let from = state.redis.token();
                plain(Command::Redis(RedisCommand::Begin { from, to: Some(*to), why: why.clone() }))
            }
            OperatorAction::BeginDrill { name, person, runner, incarnation, timeout } => {
                let view =
                    View { leader_term, index: &self.index, state, spec, timing: &self.timing, now, wall };
                if let Some(refusal) = drills::forbidden(&view, self.me, *timeout) {
                    return Err(refusal);
                }
                plain(Command::BeginDrill {
                    name: name.clone(),
                    by: person.clone(),
                    runner: *runner,
                    incarnation: *incarnation,
                    until: drills::until(&view, *timeout),
                })
            }
            OperatorAction::StopDrill { reason } => {
                let view =
                    View { leader_term, index: &self.index, state, spec, timing: &self.timing, now, wall };
                plain(drills::stop(&view, self.me, reason)?)
            }
            OperatorAction::EndDrill { drill, outcome, summary } => {
                plain(Command::EndDrill { drill: *drill, outcome: *outcome, summary: summary.clone() })
            }
        }
    }
}

/// Result of validating an operator request.
enum PreparedRequest {
    /// The response is known without a proposal.
    Known(OperatorAnswer),
    /// This command must be proposed.
    Propose(Box<PendingProposal>, Box<Command>),
}

fn answer(outcome: Result<ApplyResult, ProposalFailure>) -> Result<OperatorAnswer, OperatorRefusal> {
    let applied = outcome.map_err(|failed| match failed {
        ProposalFailure::NotDone => OperatorRefusal::NotDone,
        ProposalFailure::Unknown => OperatorRefusal::OutcomeUnknown,
    })?;
    let revision = applied.revision;
    Ok(match applied.result? {
        apply::Effect::Done | apply::Effect::Placed(_) => OperatorAnswer::Done { revision },
        apply::Effect::Unchanged => OperatorAnswer::Unchanged { revision },
        apply::Effect::Repeated(revision) => OperatorAnswer::Repeated { revision },
        apply::Effect::Began(operation) => OperatorAnswer::Began { operation, revision },
    })
}
