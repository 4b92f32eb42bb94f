//! The state machine. Applying is total and deterministic: the same commands in the same order give
//! the same state on every node. A rejected command changes nothing but the cluster's time.

mod acme;
mod application_site;
mod automation;
mod clock;
mod drills;
mod entrances;
mod formats;
mod history;
mod long_leases;
mod members;
mod move_results;
pub(crate) mod old_rules;
mod operations;
mod outages;
mod provider_calls;
mod redis;
mod refusal;
mod requests;
mod sessions;
mod specification;
mod trials;
mod upstreams;
mod writers;

pub use drills::DrillBlock;

use crate::command::{Command, Proposal};
use crate::event::Event;
use crate::format::Format;
use crate::ids::{OperationId, Revision, UpstreamName};
use crate::state::{AHEAD_MAX, Drain, NodeIncarnation, Pause, Pin, State};
pub use refusal::Refusal;
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyResult {
    /// The state's revision afterwards.
    pub revision: Revision,
    /// The resulting events. Empty if the command was rejected, was a duplicate, or changed no
    /// watched data.
    pub events: Vec<Event>,
    /// The command's effect, or the reason for its rejection.
    pub result: Result<Effect, Refusal>,
}

/// Effect of an accepted command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// The state changed.
    Done,
    /// The state already matched the command.
    Unchanged,
    /// The same request was already applied, at this revision.
    Repeated(Revision),
    /// The room's placement after a `PinRoom`, which may come from another node.
    Placed(Pin),
    /// A move began.
    Began(OperationId),
}

/// Outcome of the checks that precede every command.
enum Admission {
    /// The command is to be executed.
    New,
    /// The same request was already applied, at this revision.
    Repeated(Revision),
}

/// Result of a command handler: the effect and the events.
type HandlerResult = Result<(Effect, Vec<Event>), Refusal>;

impl State {
    /// Like [`Self::apply_entry`], for a proposal that has not passed through a log.
    pub fn apply(&mut self, index: u64, proposal: &Proposal) -> ApplyResult {
        self.apply_entry(index, proposal.command.required_format(), proposal)
    }

    /// Applies one committed command, whose entry names `format` in its header. Only a command that
    /// changes the state gets a revision and events, and has its request id remembered.
    pub fn apply_entry(&mut self, index: u64, format: Format, proposal: &Proposal) -> ApplyResult {
        assert!(
            index > self.revision.0,
            "log entries are applied in order: {index} after {}",
            self.revision
        );

        // A proposal with the leader's clock advances the cluster's time, even if its command is
        // then rejected. Session commands may carry any node's clock, which is ignored.
        if proposal.moves_clock() {
            self.wall = self.wall.max(proposal.at);
        }

        let former_spec = self.spec.clone();

        // `admit` changes nothing. It recognises a retry, and rejects a command that expects other
        // revisions or needs a newer format.
        let handled = match self.admit(format, proposal) {
            Ok(Admission::New) => self.execute(Revision(index), proposal),
            Ok(Admission::Repeated(revision)) => Ok((Effect::Repeated(revision), Vec::new())),
            Err(refusal) => Err(refusal),
        };
        let (effect, mut events) = match handled {
            Ok(handled) => handled,
            Err(refusal) => return self.applied(Vec::new(), Err(refusal)),
        };

        let has_changed = match effect {
            Effect::Unchanged | Effect::Repeated(_) => false,
            // Without an event, another node has placed the room.
            Effect::Placed(_) => !events.is_empty(),
            Effect::Done | Effect::Began(_) => true,
        };
        if !has_changed {
            return self.applied(Vec::new(), Ok(effect));
        }

        self.revision = Revision(index);

        // Several commands replace the specification, which concerns a running trial.
        if self.spec_revision == self.revision {
            events.extend(self.adapt_trial(&proposal.command));
        }

        // A specification's change to an address waits while a node may answer for that address. If
        // this command has fenced the address, the change now comes into force.
        self.settle_spec(self.revision);

        // Each changed floating IP and upstream gets this revision. `admit` then rejects a request
        // that expects an earlier one.
        self.record_object_revisions(former_spec.as_ref(), &events);

        // A retry with this request id then gets `Repeated`, and is not applied twice.
        if let Some(request) = &proposal.request {
            self.remember_request(request.clone());
        }

        self.applied(events, Ok(effect))
    }

    fn applied(&self, events: Vec<Event>, result: Result<Effect, Refusal>) -> ApplyResult {
        ApplyResult {
            revision: self.revision,
            events,
            result,
        }
    }

    fn upstream_names(&mut self) -> Result<Arc<BTreeSet<UpstreamName>>, Refusal> {
        Ok(self
            .upstream_index
            .names(self.spec.as_ref().ok_or(Refusal::NoSpec)?))
    }

    /// Passes an admitted command to its handler. `revision` becomes the state's revision if the
    /// command changes anything. A handler must finish its checks before its first change, because
    /// a rejection undoes nothing.
    fn execute(&mut self, revision: Revision, proposal: &Proposal) -> HandlerResult {
        let now = self.wall;
        let by = &proposal.by;

        match &proposal.command {
            Command::ApplySpec { spec } => self.apply_spec(revision, spec, by),
            Command::TrySpec {
                spec,
                duration,
                needs_confirmation,
            } => self.try_spec(revision, spec, by, *duration, *needs_confirmation),
            Command::ConfirmTrial { trial } => self.confirm_trial(*trial),
            Command::EndTrial { trial, failure } => {
                Ok(self.end_trial(revision, *trial, failure.as_deref()))
            }
            Command::ForgetLongerLeases { spec_changed } => {
                Ok(self.forget_longer_leases(*spec_changed))
            }
            Command::ChangeLongLease { ip, change } => {
                Ok(self.change_long_lease(revision, ip, change))
            }
            Command::AttestPowerOff { nodes } => Ok(self.attest_power_off(nodes)),
            Command::RecordOutages { outages } => Ok(self.record_outages(outages)),
            Command::CloseEntrance {
                ip,
                why,
                is_manual,
                keeps_connections,
            } => self.close_entrance(ip, why, *is_manual, *keeps_connections),
            Command::OpenEntrance { ip, why } => Ok(self.open_entrance(ip, why)),
            Command::RecordMoveResult {
                ip,
                node,
                took,
                failure,
            } => Ok(self.record_move_result(ip, *node, *took, failure.as_deref())),
            Command::RequestRehearsal { spare } => Ok(self.outdate_move_results(spare)),
            Command::PutNode { node } => self.put_node(revision, node),
            Command::RetireNode { node } => self.retire_node(revision, *node, false),
            Command::RetireLostNode { node } => self.retire_node(revision, *node, true),
            Command::RaiseFormat { format } => self.raise_format(*format),
            Command::RecordIncarnation {
                node,
                incarnation,
                format_max,
                version,
            } => {
                let recorded = NodeIncarnation {
                    incarnation: *incarnation,
                    format_max: *format_max,
                    version: version.clone(),
                    since: now,
                };
                self.record_incarnation(*node, recorded)
            }
            Command::SetVerdicts { verdicts } => self.set_verdicts(now, verdicts),
            Command::MoveApplication { to, why } => Ok(self.move_application(now, to, why)),
            Command::ChooseWriter { route, upstream } => {
                self.choose_writer(revision, route, upstream)
            }
            Command::ActivateWriter { route, chosen } => Ok(self.activate_writer(route, *chosen)),
            Command::SetDrain {
                upstream,
                draining,
                deadline,
            } => {
                if deadline.is_some_and(|deadline| deadline > now.plus(AHEAD_MAX)) {
                    return Err(Refusal::TooFarAhead);
                }
                let drain = Drain {
                    since: now,
                    by: by.clone(),
                    deadline: *deadline,
                };
                self.set_drain(upstream, draining.then_some(drain))
            }
            // `AHEAD_MAX` ensures that every pause expires.
            Command::Pause { until, reason } => {
                if *until > now.plus(AHEAD_MAX) {
                    return Err(Refusal::TooFarAhead);
                }
                let pause = Pause {
                    until: *until,
                    since: now,
                    by: by.clone(),
                    reason: reason.clone(),
                };
                Ok(self.begin_pause(pause))
            }
            Command::Resume { expired } => Ok(self.resume(*expired, by)),
            Command::CorrectClock { after, to } => Ok(self.correct_clock(*after, proposal.at, *to)),
            Command::ResetBreaker => Ok(self.reset_breaker(by)),
            Command::RaiseGeneration {
                generation,
                statement,
            } => {
                if *generation <= self.generation {
                    return Err(Refusal::GenerationNotNewer);
                }
                self.generation = *generation;

                // Nodes of the earlier generation may still use the primary Redis, so a switch of
                // the primary begins.
                self.abandon_redis_primary("a forced recovery");
                let event = Event::GenerationRaised {
                    generation: *generation,
                    statement: statement.clone(),
                };
                Ok((Effect::Done, vec![event]))
            }
            Command::RecordAnnounced { by, announced } => {
                Ok(self.record_announced(now, *by, announced))
            }
            Command::BeginOperation { .. }
            | Command::StartStep { .. }
            | Command::FinishStep { .. }
            | Command::CompleteFence { .. }
            | Command::Assign { .. }
            | Command::Retarget { .. }
            | Command::CloseOperation { .. }
            | Command::AbortOperation { .. } => self.drive_operation(revision, proposal),
            Command::PinRoom {
                room,
                upstream,
                replace,
                token,
            } => self.pin_room(revision, *room, upstream, replace.as_ref(), *token),
            Command::TouchRooms { rooms, token } => self.touch_rooms(rooms, *token),
            Command::ExpireRooms { before } => Ok(self.expire_rooms(*before)),
            Command::SendProviderCall { .. }
            | Command::RecallProviderCall { .. }
            | Command::EndProviderCall { .. } => self.drive_provider_call(&proposal.command),
            Command::BeginDrill { .. } => self.begin_drill(revision, &proposal.command),
            Command::StopDrill { drill, reason } => self.stop_drill(*drill, by, reason),
            Command::EndDrill {
                drill,
                outcome,
                summary,
            } => self.end_drill(*drill, *outcome, summary),
            Command::RotateTicketKey { secret } => Ok(self.rotate_ticket_key(now, secret)),
            Command::Redis(command) => self.drive_redis(now, by, command),
            Command::Acme(command) => self.apply_acme(revision, command),
            Command::SetUpstreamAddresses {
                upstream,
                addresses,
            } => self.set_upstream_addresses(revision, upstream, addresses),
            Command::WithdrawCertificate { serial, reason } => {
                self.withdraw_certificate(now, by, serial, reason)
            }
        }
    }
}

#[cfg(test)]
mod tests;
