//! Transitions of the move journal. Each checks the order of steps, so that even a faulty leader
//! cannot issue a token before the old owner is fenced.
//!
//! Under an older format the older rules apply, because members with older programs must compute
//! the same state.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::command::{Command, Proposal};
use crate::event::Event;
use crate::ids::{Epoch, FloatingIpName, Incarnation, NodeId, OperationId, Revision, Token};
use crate::operation::{Operation, OperationKind, Outcome, Reason, Step, StepRecord, StepResult};
use crate::state::failures::{FailedOwners, LostIncarnation};
use crate::state::owner::Owner;
use crate::state::{EVIDENCE_MAX, FloatingIpState, State};
use crate::time::WallTime;

/// Maximum number of automatic failover start times retained, regardless of the window.
const AUTOMATIC_FAILOVERS_MAX: usize = 64;

impl State {
    /// Applies a command that begins, advances or ends the move of one floating IP. The caller must
    /// pass no other command. Each command after the first names its move, and is rejected once
    /// that move has ended.
    pub(super) fn drive_operation(
        &mut self,
        revision: Revision,
        proposal: &Proposal,
    ) -> HandlerResult {
        let now = self.wall;
        match &proposal.command {
            Command::BeginOperation { ip, .. } => self.begin_operation(revision, ip, proposal),
            Command::StartStep {
                ip,
                operation,
                step,
            } => self.start_step(ip, *operation, *step),
            Command::FinishStep {
                ip,
                operation,
                step,
                result,
                detail,
            } => {
                // Only `CompleteFence` and `Assign` finish these steps, and record their results.
                if matches!(step, Step::Fence | Step::Move) {
                    return Err(Refusal::WrongStep {
                        operation: *operation,
                        step: *step,
                    });
                }

                self.running(ip, *operation)?
                    .finish(now, *step, *result, detail)?;
                Ok((
                    Effect::Done,
                    vec![finished(ip, *operation, *step, *result, detail)],
                ))
            }
            Command::CompleteFence {
                ip,
                operation,
                fence,
                detail,
            } => {
                let entry = self.running(ip, *operation)?;
                entry.finish(now, Step::Fence, StepResult::Done, detail)?;
                entry.fence = Some(*fence);
                let token = entry.from.as_ref().map(|owner| owner.token);

                // The fence is the proof that the long lease of that token is over too.
                self.long_leases
                    .retain(|name, lease| name != ip || lease.token.is_none());

                let events = vec![
                    finished(ip, *operation, Step::Fence, StepResult::Done, detail),
                    Event::Fenced {
                        ip: ip.clone(),
                        operation: *operation,
                        token,
                        fence: *fence,
                    },
                ];
                Ok((Effect::Done, events))
            }
            Command::Assign { ip, operation } => self.assign(ip, *operation),
            Command::Retarget {
                ip,
                operation,
                target,
                target_incarnation,
                detail,
            } => self.retarget(ip, *operation, (*target, *target_incarnation), detail),
            Command::CloseOperation {
                ip,
                operation,
                outcome,
            } => {
                let entry = self.running(ip, *operation)?;

                // Only a move that has assigned a token can be closed. Any other ends by
                // `AbortOperation`.
                if entry.token.is_none() || *outcome == Outcome::Aborted {
                    return Err(Refusal::WrongStep {
                        operation: *operation,
                        step: Step::Verify,
                    });
                }
                Ok((Effect::Done, self.end_operation(ip, *outcome)))
            }
            Command::AbortOperation {
                ip,
                operation,
                detail,
            } => self.abort(ip, *operation, detail),
            _ => unreachable!("execute sends only the commands listed above"),
        }
    }

    /// Records the start of a step. The start of the fence also revokes the owner's right to renew.
    fn start_step(
        &mut self,
        ip: &FloatingIpName,
        operation: OperationId,
        step: Step,
    ) -> HandlerResult {
        let now = self.wall;
        self.running(ip, operation)?.start(now, step)?;

        // The fence waits for the end of the old owner's lease, which a renewal would extend.
        if step == Step::Fence
            && let Some(owner) = &mut self.floating_ip_mut(ip)?.owner
        {
            owner.revoked = true;
        }

        let event = Event::StepStarted {
            ip: ip.clone(),
            operation,
            step,
        };
        Ok((Effect::Done, vec![event]))
    }

    fn floating_ip_mut(&mut self, ip: &FloatingIpName) -> Result<&mut FloatingIpState, Refusal> {
        self.floating_ips
            .get_mut(ip)
            .ok_or_else(|| Refusal::UnknownFloatingIp(ip.clone()))
    }

    fn running(&mut self, ip: &FloatingIpName, id: OperationId) -> Result<&mut Operation, Refusal> {
        let running = self.floating_ip_mut(ip)?.operation.as_mut();
        running
            .filter(|operation| operation.id == id)
            .ok_or(Refusal::NoSuchOperation(id))
    }

    /// Whether the specification names this address.
    fn is_in_spec(&self, ip: &FloatingIpName) -> bool {
        self.spec
            .as_ref()
            .is_some_and(|spec| spec.floating_ip(ip).is_some())
    }

    /// Rejects a target that has restarted since the decision, or that may own no address.
    fn check_target(&self, node: NodeId, incarnation: Incarnation) -> Result<(), Refusal> {
        let is_current = self
            .nodes
            .get(&node)
            .is_some_and(|recorded| recorded.incarnation == incarnation);
        let may_own = self
            .spec
            .as_ref()
            .and_then(|spec| spec.node(node))
            .is_some_and(|node| node.kind.may_own());
        if is_current && may_own {
            Ok(())
        } else {
            Err(Refusal::UnknownNode(node))
        }
    }

    /// Opens the journal of a move at its drain or its fence, with the log index `revision` as its
    /// id. Also counts an automatic failover for the breaker.
    fn begin_operation(
        &mut self,
        revision: Revision,
        ip: &FloatingIpName,
        proposal: &Proposal,
    ) -> HandlerResult {
        let Command::BeginOperation {
            kind,
            reason,
            evidence,
            from,
            target,
            target_incarnation,
            overrides,
            detection,
            is_attempt,
            ..
        } = &proposal.command
        else {
            unreachable!("called for BeginOperation only");
        };

        let now = self.wall;
        let id = OperationId(revision.0);

        // An address removed from the specification can only be taken from its owner: the move is
        // fenced, then aborted.
        if !self.is_in_spec(ip) && self.owner(ip).is_none() {
            return Err(Refusal::UnknownFloatingIp(ip.clone()));
        }

        self.check_target(*target, *target_incarnation)?;
        let entry = self.floating_ip_mut(ip)?;
        check_move_may_begin(entry, *from)?;
        let old_owner = entry.owner.clone();

        // A graceful stop is not a failure, because a rolling upgrade must not open the breaker.
        let is_automatic_failover = *kind == OperationKind::Failover
            && *reason != Reason::OwnerStopped
            && proposal.is_by_controller();

        // The breaker counts the loss of a process once, however many addresses it owned. If
        // `reason` implies that the owner still runs, the record of its loss expires, and the owner
        // can count again.
        let is_loss_already_counted = old_owner
            .as_ref()
            .is_some_and(|owner| self.is_counted(owner, *reason, now));
        let counts_for_breaker = is_automatic_failover && !is_loss_already_counted;

        // The breaker blocks only moves away from a living owner, because keeping an owner that is
        // gone would cause an outage.
        let breaker_may_block =
            !self.format.breaker_lets_dead_owners_go() || reason.leaves_living_owner();
        if counts_for_breaker && breaker_may_block {
            self.check_breaker()?;
        }

        if self.format.tracks_failed_owners()
            && let Some(owner) = &old_owner
        {
            self.update_failed_owners(ip, owner, *reason, proposal)?;
        }

        let entry = self.floating_ip_mut(ip)?;
        if let Some(owner) = &mut entry.owner {
            // A drain needs the old owner's lease. Every other move revokes the right to renew
            // immediately.
            owner.revoked = !kind.drains();
        }

        let decided = StepRecord {
            step: Step::Decide,
            started: now,
            finished: Some((now, StepResult::Done)),
            detail: reason.as_str().to_owned(),
        };
        let first_step = if kind.drains() {
            Step::Drain
        } else {
            Step::Fence
        };

        let evidence: Vec<_> = evidence.iter().take(EVIDENCE_MAX).cloned().collect();
        entry.operation = Some(Operation {
            id,
            ip: ip.clone(),
            kind: *kind,
            reason: *reason,
            evidence: evidence.clone(),
            from: entry.owner.clone(),
            target: *target,
            target_incarnation: *target_incarnation,
            by: proposal.by.clone(),
            overrides: overrides.clone(),
            detection: *detection,
            is_attempt: *is_attempt,
            fence: None,
            token: None,
            steps: vec![
                decided,
                StepRecord {
                    step: first_step,
                    started: now,
                    finished: None,
                    detail: String::new(),
                },
            ],
            ended: None,
        });

        if counts_for_breaker {
            self.count_for_breaker(now);
        }

        // This record keeps the moves of the owner's other addresses from counting again.
        if self.format.tracks_failed_owners()
            && is_automatic_failover
            && let Some(owner) = old_owner
        {
            self.lost_incarnations.insert(
                owner.node,
                LostIncarnation {
                    incarnation: owner.incarnation,
                    at: now,
                },
            );
        }

        let began = Event::OperationBegan {
            ip: ip.clone(),
            operation: id,
            kind: *kind,
            reason: *reason,
            target: *target,
            evidence,
        };
        let started = Event::StepStarted {
            ip: ip.clone(),
            operation: id,
            step: first_step,
        };
        Ok((Effect::Began(id), vec![began, started]))
    }

    /// Adds a failover to those that [`Self::check_breaker`] counts.
    fn count_for_breaker(&mut self, now: WallTime) {
        if self.automatic_failovers.len() >= AUTOMATIC_FAILOVERS_MAX {
            self.automatic_failovers.pop_front();
        }
        self.automatic_failovers.push_back(now);
    }

    /// Remembers an owner that did not serve, so that the address goes elsewhere next. A manual
    /// move clears the list.
    fn update_failed_owners(
        &mut self,
        ip: &FloatingIpName,
        owner: &Owner,
        reason: Reason,
        proposal: &Proposal,
    ) -> Result<(), Refusal> {
        let now = self.wall;
        let served = self.has_served(ip, owner, now);
        let failed = &mut self.floating_ip_mut(ip)?.failed_owners;
        if served || !proposal.is_by_controller() {
            *failed = FailedOwners::default();
        }

        let by_choice = matches!(
            reason,
            Reason::Reconfigured | Reason::Preference | Reason::Rehearsal
        );
        if proposal.is_by_controller() && !by_choice && (!served || reason == Reason::Unreachable) {
            failed.add(owner, now);
        }
        Ok(())
    }

    /// Checks the breaker again at apply time. The controller checks it too, but a decision from an
    /// earlier term may still be unapplied, and be committed together with the new one.
    fn check_breaker(&self) -> Result<(), Refusal> {
        let Some(policy) = self.spec.as_ref().map(|spec| &spec.policy) else {
            return Ok(());
        };
        let counted = self.automatic_failovers_within(policy.failover_window.0, self.wall);
        if counted < policy.failovers_max as usize {
            return Ok(());
        }
        Err(Refusal::BreakerOpen {
            counted,
            window: policy.failover_window,
        })
    }

    /// Makes the target the owner under a new token, provided that the old owner is fenced. That
    /// completes the step `Move`, and starts `Observe`, which waits until the target is seen to
    /// hold the address.
    fn assign(&mut self, ip: &FloatingIpName, id: OperationId) -> HandlerResult {
        let now = self.wall;
        let generation = self.generation;
        let is_in_spec = self.is_in_spec(ip);
        let operation = self.running(ip, id)?;
        if !is_in_spec {
            return Err(Refusal::UnknownFloatingIp(ip.clone()));
        }

        let target = operation.target;
        let incarnation = operation.target_incarnation;

        // A move issues only one token.
        if operation.token.is_some() {
            return Err(Refusal::WrongStep {
                operation: id,
                step: Step::Move,
            });
        }
        if operation.fence.is_none() {
            return Err(Refusal::NotFenced(id));
        }
        // The target may have restarted during the drain or the fence.
        self.check_target(target, incarnation)?;

        // `moves` counts the changes of owner of all but spares. The session store rejects a node
        // with an older count, because that node has missed a move. The token uses the address's
        // own count, `epoch`.
        if !self.is_spare(ip) {
            self.moves = Epoch(self.moves.0 + 1);
        }
        let entry = self.floating_ip_mut(ip)?;
        entry.epoch = Epoch(entry.epoch.0 + 1);
        let token = Token {
            generation,
            epoch: entry.epoch,
        };
        let owner = Owner {
            node: target,
            incarnation,
            token,
            since: now,
            revoked: false,
        };

        let before = entry.owner.replace(owner.clone());
        assert!(
            before.is_none_or(|before| before.token < token),
            "tokens only grow"
        );

        let detail = format!("{} has token {token}", self.name_in_journal(target));
        let operation = self.running(ip, id)?;
        operation.token = Some(token);
        operation.steps.push(StepRecord {
            step: Step::Move,
            started: now,
            finished: Some((now, StepResult::Done)),
            detail: detail.clone(),
        });
        operation.steps.push(StepRecord {
            step: Step::Observe,
            started: now,
            finished: None,
            detail: String::new(),
        });

        let events = vec![
            Event::OwnerChanged {
                ip: ip.clone(),
                owner,
            },
            finished(ip, id, Step::Move, StepResult::Done, &detail),
            Event::StepStarted {
                ip: ip.clone(),
                operation: id,
                step: Step::Observe,
            },
        ];
        Ok((Effect::Done, events))
    }

    /// The journal is replicated state, so older formats keep their text.
    fn name_in_journal(&self, node: NodeId) -> String {
        if self.format.names_nodes_in_journal() {
            self.node_name(node)
        } else {
            format!("node {node}")
        }
    }

    /// Gives a move another target, which is possible until the token is issued.
    fn retarget(
        &mut self,
        ip: &FloatingIpName,
        id: OperationId,
        (target, incarnation): (NodeId, Incarnation),
        detail: &str,
    ) -> HandlerResult {
        self.check_target(target, incarnation)?;
        let name = self.name_in_journal(target);
        let operation = self.running(ip, id)?;
        if operation.token.is_some() {
            return Err(Refusal::TooLateToAbort(id));
        }
        if (operation.target, operation.target_incarnation) == (target, incarnation) {
            return Ok((Effect::Unchanged, Vec::new()));
        }

        operation.target = target;
        operation.target_incarnation = incarnation;
        if operation.evidence.len() < EVIDENCE_MAX {
            operation
                .evidence
                .push(format!("target is now {name}: {detail}"));
        }

        Ok((
            Effect::Done,
            vec![Event::Retargeted {
                ip: ip.clone(),
                operation: id,
                target,
            }],
        ))
    }

    fn abort(&mut self, ip: &FloatingIpName, id: OperationId, detail: &str) -> HandlerResult {
        let now = self.wall;
        let operation = self.running(ip, id)?;
        if operation.token.is_some() {
            return Err(Refusal::TooLateToAbort(id));
        }

        let fenced = operation.fence.is_some();
        if let Some(step) = operation.current() {
            operation.finish(now, step, StepResult::Skipped, detail)?;
        }

        let entry = self.floating_ip_mut(ip)?;
        if fenced {
            entry.owner = None; // the token is fenced; the next operation places the address again
        } else if let Some(owner) = &mut entry.owner {
            owner.revoked = false;
        }

        Ok((Effect::Done, self.end_operation(ip, Outcome::Aborted)))
    }

    fn end_operation(&mut self, ip: &FloatingIpName, outcome: Outcome) -> Vec<Event> {
        let now = self.wall;
        let Some(mut operation) = self
            .floating_ips
            .get_mut(ip)
            .and_then(|entry| entry.operation.take())
        else {
            return Vec::new();
        };

        operation.ended = Some((now, outcome));
        let id = operation.id;
        self.remember_operation(operation);
        vec![Event::OperationEnded {
            ip: ip.clone(),
            operation: id,
            outcome,
        }]
    }
}

/// Rejects a move while another one runs, or if `from` is no longer the owner's token.
fn check_move_may_begin(entry: &FloatingIpState, from: Option<Token>) -> Result<(), Refusal> {
    if let Some(running) = &entry.operation {
        return Err(Refusal::OperationRunning(running.id));
    }

    // A decision about an earlier owner is outdated.
    let current = entry.owner.as_ref().map(|owner| owner.token);
    if current != from {
        return Err(Refusal::OwnerChanged {
            given: from,
            current,
        });
    }
    Ok(())
}

fn finished(
    ip: &FloatingIpName,
    operation: OperationId,
    step: Step,
    result: StepResult,
    detail: &str,
) -> Event {
    Event::StepFinished {
        ip: ip.clone(),
        operation,
        step,
        result,
        detail: detail.to_owned(),
    }
}

impl Operation {
    fn start(&mut self, now: WallTime, step: Step) -> Result<(), Refusal> {
        let last = self.steps.last();
        let in_order = last.is_some_and(|last| last.finished.is_some() && last.step < step);
        let allowed = match step {
            // Other commands begin these steps.
            Step::Decide | Step::Drain | Step::Move | Step::Observe => false,
            Step::Fence => self.fence.is_none(),
            Step::Announce | Step::Verify => self.token.is_some(),
        };
        if !(in_order && allowed) {
            return Err(Refusal::WrongStep {
                operation: self.id,
                step,
            });
        }

        self.steps.push(StepRecord {
            step,
            started: now,
            finished: None,
            detail: String::new(),
        });
        Ok(())
    }

    fn finish(
        &mut self,
        now: WallTime,
        step: Step,
        result: StepResult,
        detail: &str,
    ) -> Result<(), Refusal> {
        let wrong = Refusal::WrongStep {
            operation: self.id,
            step,
        };
        let record = self
            .steps
            .last_mut()
            .filter(|record| record.step == step && record.finished.is_none());
        let record = record.ok_or(wrong)?;
        record.finished = Some((now, result));
        detail.clone_into(&mut record.detail);
        Ok(())
    }
}
