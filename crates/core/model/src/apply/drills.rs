//! Drills on the live cluster. Only one runs at a time, it has a deadline, and it never blocks
//! other work.
//!
//! Texts have length limits, because they become part of the replicated state.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::command::Command;
use crate::drill::{
    DRILL_LENGTH_MAX, DRILL_TEXT_BYTES_MAX, DRILLS_MAX, DrillOutcome, DrillRecord, DrillStop,
    RunningDrill, SUMMARY_BYTES_MAX,
};
use crate::event::Event;
use crate::ids::{DrillId, OperationId, Revision};
use crate::spec::{BlockedWindow, HumanDuration};
use crate::state::State;
use crate::time::WallTime;

/// Reason why a drill cannot start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DrillBlock {
    /// The specification forbids drills.
    #[error("the specification does not allow drills (drills.allowed)")]
    NotAllowed,
    /// The drill would overlap a blocked window.
    #[error("drills are blocked {0} (drills.blocked), and it may last until {1}")]
    Window(BlockedWindow, WallTime),
    /// A move is in progress.
    #[error("operation {0} is moving an address")]
    Moving(OperationId),
    /// Automatic moves are paused.
    #[error("automatic moves were paused by {0}; a drill might disturb that work")]
    Paused(String),
    /// The drill's duration is too long, or zero.
    #[error(
        "it would last {0}, and at most {limit} are allowed",
        limit = HumanDuration(DRILL_LENGTH_MAX)
    )]
    Length(HumanDuration),
}

impl State {
    /// Records the start of a drill, unless another one runs or [`Self::drill_block`] forbids it. A
    /// runner that has restarted since the proposal is rejected as unknown.
    ///
    /// `command` must be `BeginDrill`. `revision` becomes the drill's id.
    pub(super) fn begin_drill(&mut self, revision: Revision, command: &Command) -> HandlerResult {
        let Command::BeginDrill {
            name,
            by,
            runner,
            incarnation,
            until,
        } = command
        else {
            unreachable!("called for BeginDrill only");
        };

        check_length("the drill's name", name, DRILL_TEXT_BYTES_MAX)?;
        check_length("the requester's name", by, DRILL_TEXT_BYTES_MAX)?;
        // A drill does not survive a restart of its runner: the leader ends the drill once the
        // incarnations differ.
        if self.nodes.get(runner).map(|recorded| recorded.incarnation) != Some(*incarnation) {
            return Err(Refusal::UnknownNode(*runner));
        }
        if let Some(running) = &self.drill {
            return Err(Refusal::DrillRunning(running.id));
        }
        if let Some(why) = self.drill_block(self.wall, *until) {
            return Err(Refusal::DrillBlocked(why));
        }

        let drill = RunningDrill {
            id: DrillId(revision.0),
            name: name.clone(),
            by: by.clone(),
            runner: *runner,
            incarnation: *incarnation,
            since: self.wall,
            until: *until,
            stop: None,
        };

        let event = Event::DrillBegan {
            drill: drill.id,
            name: name.clone(),
            by: by.clone(),
            runner: *runner,
            until: *until,
        };
        self.drill = Some(drill);
        Ok((Effect::Done, vec![event]))
    }

    /// Returns the reason why no caller may start a drill that lasts from `now` to `until`.
    pub fn drill_block(&self, now: WallTime, until: WallTime) -> Option<DrillBlock> {
        let drills = &self.spec.as_ref()?.drills;
        let length = until.since(now);
        if length.is_zero() || length > DRILL_LENGTH_MAX {
            return Some(DrillBlock::Length(HumanDuration(length)));
        }
        if !drills.allowed {
            return Some(DrillBlock::NotAllowed);
        }
        if let Some(window) = drills.blocking(now, until) {
            return Some(DrillBlock::Window(window.clone(), until));
        }

        if let Some(running) = self.service_ips().find_map(|(_, ip)| ip.operation.as_ref()) {
            return Some(DrillBlock::Moving(running.id));
        }
        let paused = self.pause.as_ref().filter(|pause| pause.until > now)?;
        Some(DrillBlock::Paused(paused.by.clone()))
    }

    pub(super) fn stop_drill(&mut self, drill: DrillId, by: &str, reason: &str) -> HandlerResult {
        check_length("the reason", reason, DRILL_TEXT_BYTES_MAX)?;
        check_length("the requester's name", by, DRILL_TEXT_BYTES_MAX)?;
        let running = self.drill.as_mut().filter(|running| running.id == drill);
        let running = running.ok_or(Refusal::NoSuchDrill(drill))?;
        if running.stop.is_some() {
            return Ok((Effect::Unchanged, Vec::new()));
        }

        running.stop = Some(DrillStop {
            by: by.to_owned(),
            reason: reason.to_owned(),
        });

        let event = Event::DrillStopped {
            drill,
            by: by.to_owned(),
            reason: reason.to_owned(),
        };
        Ok((Effect::Done, vec![event]))
    }

    pub(super) fn end_drill(
        &mut self,
        drill: DrillId,
        outcome: DrillOutcome,
        summary: &str,
    ) -> HandlerResult {
        check_length("the drill's summary", summary, SUMMARY_BYTES_MAX)?;
        let Some(running) = self.drill.take_if(|running| running.id == drill) else {
            return Err(Refusal::NoSuchDrill(drill));
        };

        if self.drills.len() >= DRILLS_MAX {
            self.drills.pop_front();
        }

        let event = Event::DrillEnded {
            drill,
            name: running.name.clone(),
            outcome,
        };

        self.drills.push_back(DrillRecord {
            id: drill,
            name: running.name,
            by: running.by,
            runner: running.runner,
            since: running.since,
            ended: self.wall,
            outcome,
            summary: summary.to_owned(),
        });
        Ok((Effect::Done, vec![event]))
    }
}

fn check_length(what: &'static str, text: &str, max: usize) -> Result<(), Refusal> {
    let bytes = text.len();
    if bytes <= max {
        Ok(())
    } else {
        Err(Refusal::DrillTextTooLong { what, bytes, max })
    }
}
