//! Tracks proposals from submission to outcome. An operator request is a proposal with a waiting
//! caller.
//!
//! A revocation that may have committed blocks grants, or the old owner's lease could overlap the
//! next owner's.
//!
//! The controller proposes nothing of its own on a subject that has a pending proposal.

use crate::controller::Controller;
use crate::duties::long_leases;
use crate::duties::{drills, records};
use crate::evidence::leader_term::{LeaderTerm, PendingProposal, Subject};
use crate::evidence::view::View;
use crate::input::{CallId, ControllerEffect, ProposalFailure, ProposalId};
use crate::moves::{journal, manual_moves, spare};
use crate::operator::{OperatorAction, OperatorAnswer, OperatorRefusal, OperatorRequest};
use crate::{quorum_guard, redis};
use twinsite_model::{
    ApplyResult, BootTime, Command, FloatingIpName, MoveKind, NodeId, OperationKind, Proposal,
    Reason, Refusal, State, WallTime, apply,
};

impl Controller {
    /// Proposes commands for one subject, in order. Skips them if the subject has a pending
    /// proposal or is backing off. Returns whether they were proposed.
    pub(crate) fn propose_own(
        &mut self,
        now: BootTime,
        wall: WallTime,
        subject: &Subject,
        commands: Vec<Command>,
        effects: &mut Vec<ControllerEffect>,
    ) -> bool {
        let may = self
            .leader_term
            .as_ref()
            .is_some_and(|leader_term| leader_term.proposals.may_propose(now, subject));
        if !may || (self.clock.is_correcting() && *subject != Subject::Clock) {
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
            let pending = PendingProposal {
                revokes,
                fails_over,
                ..PendingProposal::own(subject.clone())
            };
            self.submit(pending, Proposal::by_controller(wall, command), effects);
        }

        true
    }

    fn submit(
        &mut self,
        pending: PendingProposal,
        proposal: Proposal,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let ticket = self.next_proposal_id();
        let Some(leader_term) = &mut self.leader_term else {
            return;
        };
        leader_term.add_proposal(ticket, pending);
        effects.push(ControllerEffect::Propose {
            ticket,
            term: leader_term.term,
            proposal: Box::new(proposal),
        });
    }

    /// Records the outcome of a proposal, which may be "unknown", and answers the operator who
    /// waits for it.
    pub(crate) fn proposal_done(
        &mut self,
        now: BootTime,
        ticket: ProposalId,
        outcome: Result<ApplyResult, ProposalFailure>,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let next_ticket = ProposalId(self.tickets + 1);
        let Some(leader_term) = &mut self.leader_term else {
            return;
        };
        let Some(mut pending) = leader_term.proposals.remove(ticket) else {
            return; // The proposal belongs to an earlier term.
        };

        // An `Ok` outcome means that the command is in the log. The state may still have refused
        // it.
        if let Ok(applied) = &outcome {
            // A revocation whose outcome was already unknown at this submission precedes this entry
            // in the log, if at all. The state now shows its effect, so its block on grants ends.
            leader_term.settle_earlier_proposals(ticket);
            note_attestation(leader_term, &pending, applied);
        }
        if let Some(ip) = pending.revokes.take() {
            track_revocation(leader_term, ip, ticket, next_ticket, &outcome);
        }

        if matches!(&outcome, Ok(ApplyResult { result: Ok(_), .. })) {
            note_success(leader_term, now, &pending);
            if pending.subject == Subject::Outages {
                self.duties.outages.recorded();
            }
        } else {
            prepare_retry(leader_term, now, &pending.subject);
        }

        if let Some(call) = pending.call {
            effects.push(ControllerEffect::AnswerOperator {
                call,
                answer: answer(outcome),
            });
        }
    }

    /// Proposes the records that follow from a node's latest report: its incarnation and the
    /// announcements that it read back.
    pub(crate) fn propose_records(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        node: NodeId,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let Some(view) = self.leader_view(now, wall, state) else {
            return;
        };
        let Some((_, report)) = view.leader_term.reports.latest(node) else {
            return;
        };

        for (subject, command) in records::from_report(&view, report) {
            if state.check_may_propose(&command).is_ok() {
                self.propose_own(now, wall, &subject, vec![command], effects);
            }
        }
    }

    /// Proposes or answers an operator request, unless it is refused.
    pub(crate) fn operator(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        call: CallId,
        request: &OperatorRequest,
        effects: &mut Vec<ControllerEffect>,
    ) -> Result<(), OperatorRefusal> {
        match self.prepare(now, wall, state, call, request)? {
            PreparedRequest::Known(answer) => {
                effects.push(ControllerEffect::AnswerOperator {
                    call,
                    answer: Ok(answer),
                });
            }
            PreparedRequest::Propose(pending, proposal) => {
                if let (OperatorAction::Move(wanted), Some(leader_term)) =
                    (&request.action, &mut self.leader_term)
                {
                    leader_term.placement.aborted_at.remove(&wanted.ip);
                }
                self.submit(*pending, *proposal, effects);
            }
        }
        Ok(())
    }

    /// Returns the refusal that a request would get now, without proposing it.
    pub fn dry_run(
        &self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        request: &OperatorRequest,
    ) -> Result<(), OperatorRefusal> {
        let wall = self.clock.time(now, wall);
        if let PreparedRequest::Propose(_, proposal) =
            self.prepare(now, wall, state, CallId(0), request)?
        {
            // A copy of the state applies the command, because separate checks could diverge from
            // the state machine.
            state
                .clone()
                .apply(state.revision.0 + 1, &proposal)
                .result?;
        }
        Ok(())
    }

    /// Checks a request against the leader's evidence, and translates the request into a proposal
    /// or an immediate answer.
    fn prepare(
        &self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        call: CallId,
        request: &OperatorRequest,
    ) -> Result<PreparedRequest, OperatorRefusal> {
        if self.term().is_none() {
            return Err(OperatorRefusal::NotLeader);
        }
        let (Some(spec), Some(leader_term)) = (&state.spec, &self.leader_term) else {
            return Err(OperatorRefusal::NoSpec);
        };

        // A client repeats a request whose response was lost.
        if let Some(id) = &request.request
            && let Some(revision) = state.earlier_call(id)?
        {
            return Ok(PreparedRequest::Known(OperatorAnswer::Repeated {
                revision,
            }));
        }

        // The leader is correcting the cluster's time, after which this proposal's time would be
        // wrong. `NotDone` lets the client retry.
        if self.clock.is_correcting() {
            return Err(OperatorRefusal::NotDone);
        }

        let pending = PendingProposal {
            call: Some(call),
            ..PendingProposal::own(Subject::Request(call))
        };
        let propose = |pending, command| {
            Ok(PreparedRequest::Propose(
                Box::new(pending),
                Box::new(proposal(wall, state, request, command)?),
            ))
        };

        let plain = |command| propose(pending.clone(), command);
        // A removed node or a withdrawn certificate can cost a voter. The shared subject lets
        // `quorum_guard` refuse a second such request while one is pending.
        let exclude = |command| {
            let pending = PendingProposal {
                subject: Subject::Exclusion,
                ..pending.clone()
            };
            propose(pending, command)
        };

        let view = View {
            leader: self.me,
            leader_term,
            index: &self.index,
            state,
            spec,
            timing: &self.timing,
            now,
            wall,
        };

        match &request.action {
            OperatorAction::Propose(command) => plain(command.clone()),
            OperatorAction::Move(wanted) => {
                let command = manual_moves::begin(&view, wanted)?;
                let attests = matches!(wanted.kind, MoveKind::Forced { attested: true });
                // Use the journal's subject, so that no automatic decision overtakes the request.
                let pending = PendingProposal {
                    subject: Subject::Journal(wanted.ip.clone()),
                    revokes: Some(wanted.ip.clone()),
                    attests: attests.then(|| wanted.ip.clone()),
                    ..pending
                };
                propose(pending, command)
            }
            OperatorAction::AttestPowerOff(names) => plain(long_leases::attestation(&view, names)?),
            OperatorAction::Rehearse(ip) => plain(spare::request(&view, ip)?),
            OperatorAction::Abort { ip, detail } => {
                let entry = state.floating_ips.get(ip);
                let entry = entry.ok_or_else(|| OperatorRefusal::UnknownFloatingIp(ip.clone()))?;
                let running = entry.operation.as_ref();
                let running = running.ok_or_else(|| OperatorRefusal::NoOperation(ip.clone()))?;
                let command = Command::AbortOperation {
                    ip: ip.clone(),
                    operation: running.id,
                    detail: detail.clone(),
                };
                let pending = PendingProposal {
                    aborts: Some(ip.clone()),
                    ..pending
                };
                propose(pending, command)
            }
            // The state's time never runs backwards with a command, so a duration counts from the
            // later of both times.
            OperatorAction::Pause { duration, reason } => {
                let until = wall
                    .max(state.wall)
                    .plus(duration.unwrap_or(spec.policy.pause_default.0));
                plain(Command::Pause {
                    until,
                    reason: reason.clone(),
                })
            }
            OperatorAction::SetDrain {
                upstream,
                draining,
                timeout,
            } => {
                let deadline = timeout.map(|timeout| wall.max(state.wall).plus(timeout));
                plain(Command::SetDrain {
                    upstream: upstream.clone(),
                    draining: *draining,
                    deadline,
                })
            }
            OperatorAction::PutNode(node) => plain(Command::PutNode { node: node.clone() }),
            OperatorAction::RemoveNode(node) => {
                quorum_guard::check_removal(&view, self.me, *node)?;
                exclude(Command::RetireNode { node: *node })
            }
            OperatorAction::WithdrawCertificate {
                serial,
                reason,
                is_used_by_leader,
            } => {
                quorum_guard::check_withdrawal(&view, self.me, serial, *is_used_by_leader)?;
                exclude(Command::WithdrawCertificate {
                    serial: serial.clone(),
                    reason: reason.clone(),
                })
            }
            // This request changes nothing. It succeeds once a new leader no longer waits for first
            // reports.
            OperatorAction::AwaitReports => match view.awaits_first_reports(&spec.nodes) {
                Some(_) => Err(OperatorRefusal::LeaderYoung),
                None => Ok(PreparedRequest::Known(OperatorAnswer::Unchanged {
                    revision: state.revision,
                })),
            },
            OperatorAction::SwitchRedis { to, why } => {
                // There is no command if the server at `to` already is the primary.
                match redis::switch_command(&view, *to, why)? {
                    Some(command) => plain(Command::Redis(command)),
                    None => Ok(PreparedRequest::Known(OperatorAnswer::Unchanged {
                        revision: state.revision,
                    })),
                }
            }
            OperatorAction::BeginDrill {
                name,
                person,
                runner,
                incarnation,
                timeout,
            } => {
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
            OperatorAction::StopDrill { reason } => plain(drills::stop(&view, self.me, reason)?),
        }
    }
}

/// Attaches an operator's attestation to the move that the proposal has begun.
fn note_attestation(
    leader_term: &mut LeaderTerm,
    pending: &PendingProposal,
    applied: &ApplyResult,
) {
    if let Ok(apply::Effect::Began(operation)) = &applied.result
        && let Some(ip) = &pending.attests
    {
        leader_term
            .placement
            .attested
            .insert(ip.clone(), *operation);
    }
}

/// Decides for how long a proposed revocation still blocks the grants for its address.
fn track_revocation(
    leader_term: &mut LeaderTerm,
    ip: FloatingIpName,
    ticket: ProposalId,
    next_ticket: ProposalId,
    outcome: &Result<ApplyResult, ProposalFailure>,
) {
    let proposals = &mut leader_term.proposals;
    match outcome {
        // It blocks them until the local state shows this revision.
        Ok(applied) if applied.result.is_ok() => {
            proposals.revocation_applied(ip, ticket, applied.revision);
        }
        // It has certainly failed, and blocks them no longer.
        Ok(_) | Err(ProposalFailure::NotDone) => {
            leader_term.lease_manager.revocation_settled(&ip, ticket);
        }
        // It blocks them until a proposal from `next_ticket` on is in the log. The state then shows
        // whether the revocation is there too. A ticket that is already pending proves nothing,
        // because concurrent proposals may reach the log in any order.
        Err(ProposalFailure::Unknown) => proposals.revocation_unknown(ip, ticket, next_ticket),
    }
}

/// Ends the back-off of an accepted proposal's subject, and notes an aborted move.
fn note_success(leader_term: &mut LeaderTerm, now: BootTime, pending: &PendingProposal) {
    leader_term.proposals.succeeded(&pending.subject);

    // Placement reads this time, so that it does not repeat the aborted move immediately.
    if let Some(ip) = &pending.aborts {
        leader_term.placement.aborted_at.insert(ip.clone(), now);
    }
}

/// Lets a later evaluation propose on this subject again, after a back-off.
fn prepare_retry(leader_term: &mut LeaderTerm, now: BootTime, subject: &Subject) {
    leader_term.proposals.failed(now, subject);

    // Only changed votes are counted, so the lost verdicts would not be proposed again.
    if *subject == Subject::Verdicts {
        leader_term.health_votes.count_all_again();
    }
}

/// Result of validating an operator request.
enum PreparedRequest {
    /// The response is known without a proposal.
    Known(OperatorAnswer),
    /// The request needs this proposal.
    Propose(Box<PendingProposal>, Box<Proposal>),
}

/// Returns the proposal of a request. Rejects one that the cluster's format does not allow.
fn proposal(
    at: WallTime,
    state: &State,
    request: &OperatorRequest,
    command: Command,
) -> Result<Proposal, Refusal> {
    state.check_may_propose(&command)?;
    Ok(Proposal {
        at,
        by: request.by.clone(),
        request: request.request.clone(),
        expected_revision: request.expected_revision,
        preconditions: request.preconditions.clone(),
        command,
    })
}

fn answer(
    outcome: Result<ApplyResult, ProposalFailure>,
) -> Result<OperatorAnswer, OperatorRefusal> {
    let applied = outcome.map_err(|failed| match failed {
        ProposalFailure::NotDone => OperatorRefusal::NotDone,
        ProposalFailure::Unknown => OperatorRefusal::OutcomeUnknown,
    })?;
    let revision = applied.revision;
    Ok(match applied.result? {
        apply::Effect::Done | apply::Effect::Placed(_) => OperatorAnswer::Done { revision },
        apply::Effect::Unchanged => OperatorAnswer::Unchanged { revision },
        apply::Effect::Repeated(revision) => OperatorAnswer::Repeated { revision },
        apply::Effect::Began(operation) => OperatorAnswer::Began {
            operation,
            revision,
        },
    })
}
