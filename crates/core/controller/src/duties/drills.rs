//! The leader's part in drills: deciding whether one may begin, and ending abandoned ones.
//!
//! Decisions about addresses ignore drills, so a failure during a drill is handled like any other.

use crate::evidence::contact::Contact;
use crate::evidence::leader_term::Subject;
use crate::evidence::view::View;
use crate::feedback::alarms;
use crate::feedback::notice::Alarm;
use crate::operator::OperatorRefusal;
use std::time::Duration;
use twinsite_model::{BootTime, Command, DrillOutcome, NodeId, Refusal, WallTime};

/// Returns the end time of a drill of this length.
pub(crate) fn until(view: &View<'_>, timeout: Duration) -> WallTime {
    view.wall().plus(timeout)
}

/// Returns the reason why a drill of this length may not begin now. The state machine checks again
/// at commit. The cluster's health is checked only here, because only the leader knows it.
pub(crate) fn forbidden(view: &View<'_>, me: NodeId, timeout: Duration) -> Option<OperatorRefusal> {
    if let Some(running) = &view.state.drill {
        return Some(Refusal::DrillRunning(running.id).into());
    }
    if let Some(why) = view.state.drill_block(view.wall(), until(view, timeout)) {
        return Some(Refusal::DrillBlocked(why).into());
    }
    if view.awaits_first_reports(&view.spec.nodes).is_some() {
        return Some(OperatorRefusal::LeaderYoung);
    }

    // A drill is how an operator finds out whether a failed move works again.
    let alarms: Vec<_> = alarms::conditions(view, me)
        .iter()
        .filter(|alarm| !matches!(alarm, Alarm::MoveFailed { .. }))
        .map(Alarm::as_str)
        .collect();
    (!alarms.is_empty()).then_some(OperatorRefusal::Unwell(alarms))
}

/// Ends a drill that has timed out or whose runner has restarted, so that no drill blocks
/// indefinitely.
pub(crate) fn expiry(view: &View<'_>) -> Option<(Subject, Command)> {
    let drill = view.state.drill.as_ref()?;
    let recorded = view
        .state
        .nodes
        .get(&drill.runner)
        .map(|recorded| recorded.incarnation);

    let runner_has_restarted = recorded != Some(drill.incarnation);
    if !runner_has_restarted && view.wall() < drill.until {
        return None;
    }

    let command = Command::EndDrill {
        drill: drill.id,
        outcome: DrillOutcome::Abandoned,
        summary: String::new(),
    };
    Some((Subject::Drill, command))
}

/// Returns the drill's deadline on this node's clock.
pub(crate) fn wake(view: &View<'_>) -> Option<BootTime> {
    let drill = view.state.drill.as_ref()?;
    Some(view.now + drill.until.since(view.wall()))
}

/// Returns the command for an operator's request to stop the running drill. A live runner is
/// notified through the log; an unresponsive one is not waited for.
pub(crate) fn stop(view: &View<'_>, me: NodeId, reason: &str) -> Result<Command, OperatorRefusal> {
    let drill = view.state.drill.as_ref().ok_or(OperatorRefusal::NoDrill)?;
    let notify_runner = Command::StopDrill {
        drill: drill.id,
        reason: reason.to_owned(),
    };
    if drill.runner == me {
        return Ok(notify_runner);
    }

    match view.contact(drill.runner) {
        Contact::Heard(_) => Ok(notify_runner),
        Contact::Awaited { .. } => Err(OperatorRefusal::LeaderYoung),
        Contact::Silent => Ok(Command::EndDrill {
            drill: drill.id,
            outcome: DrillOutcome::Abandoned,
            summary: String::new(),
        }),
    }
}
