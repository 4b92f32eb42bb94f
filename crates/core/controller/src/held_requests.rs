//! Holds an operator's request until a new leader has the reports that the request needs.

use crate::controller::Controller;
use crate::input::{CallId, ControllerEffect};
use crate::operator::{OperatorRefusal, OperatorRequest};
use std::time::Duration;
use twinsite_model::{BootTime, State, WallTime};

/// Longest time for which a request is held. The caller then gets a refusal, and repeats the
/// request.
///
/// A client waits 1.5 s for a response. A longer hold would leave it with an unknown outcome.
const HOLD_MAX: Duration = Duration::from_millis(1_000);

/// A request that has been neither proposed nor answered.
#[derive(Debug, Clone)]
pub(crate) struct HeldRequest {
    call: CallId,
    request: OperatorRequest,
    pub(crate) deadline: BootTime,
}

impl HeldRequest {
    pub(crate) fn new(now: BootTime, call: CallId, request: OperatorRequest) -> Self {
        Self {
            call,
            request,
            deadline: now + HOLD_MAX,
        }
    }
}

impl Controller {
    /// Carries out a request, refuses it, or holds it for missing reports.
    pub(crate) fn try_request(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        held: HeldRequest,
        effects: &mut Vec<ControllerEffect>,
    ) {
        match self.operator(now, wall, state, held.call, &held.request, effects) {
            Ok(()) => {}
            Err(OperatorRefusal::LeaderYoung) if now < held.deadline => {
                self.held_requests.push(held);
            }
            Err(refusal) => {
                effects.push(ControllerEffect::AnswerOperator {
                    call: held.call,
                    answer: Err(refusal),
                });
            }
        }
    }

    /// Tries each held request again, in the order of their arrival.
    pub(crate) fn resume_held_requests(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        effects: &mut Vec<ControllerEffect>,
    ) {
        for held in std::mem::take(&mut self.held_requests) {
            self.try_request(now, wall, state, held, effects);
        }
    }

    /// Sends the callers to the next leader. Their requests have certainly had no effect.
    pub(crate) fn refuse_held_requests(&mut self, effects: &mut Vec<ControllerEffect>) {
        for HeldRequest { call, .. } in self.held_requests.drain(..) {
            effects.push(ControllerEffect::AnswerOperator {
                call,
                answer: Err(OperatorRefusal::NotLeader),
            });
        }
    }
}
