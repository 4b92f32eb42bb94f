//! State that the simulator's tasks share, and change notification.

use crate::call::{ApiRequest, ApiResponse, CallContext, Reply};
use crate::clock::{Clock, ScaledInstant};
use crate::config::Config;
use crate::limit::RateLimiter;
use crate::schedule::Schedule;
use crate::world::{ProviderState, Status, TaskId, seeded_rng};
use crate::{ovh, robot};
use parking_lot::{Mutex, MutexGuard};
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use twinsite_provider_faults::faults::{ApiFault, UnreachableMode};
use twinsite_provider_faults::provider::SimulatedProvider;

/// Offset that separates the random streams of calls from those of tasks.
const OF_CALLS: u64 = 1 << 40;

/// The simulated API, with its credentials.
pub(crate) enum SimulatedApi {
    Ovh(ovh::OvhAuthenticator),
    Robot(robot::RobotAuthenticator),
}

impl SimulatedApi {
    /// Builds an injected error in this API's format.
    fn simulated(&self, status: u16) -> ApiResponse {
        match self {
            Self::Ovh(_) => ovh::Refusal::Simulated(status).answer(),
            Self::Robot(_) => robot::simulated(status),
        }
    }
}

/// All mutable state.
pub(crate) struct State {
    pub(crate) world: ProviderState,
    pub(crate) schedule: Schedule,
    pub(crate) limits: RateLimiter,
    pub(crate) simulated_api: SimulatedApi,
    /// Number of calls received, and of calls rejected.
    pub(crate) calls: u64,
    pub(crate) refused: u64,
}

/// The combined effect of the active faults on one call.
#[derive(Debug, Default)]
pub(crate) struct CallFault {
    /// Delay of the response, in real time.
    pub(crate) slowed: Duration,
    /// The call is neither executed nor answered.
    pub(crate) is_ignored: bool,
    /// The call gets this response and is not executed.
    pub(crate) answer: Option<ApiResponse>,
    /// The call is executed, but the response is dropped.
    pub(crate) is_lost: bool,
}

pub(crate) struct SimulatorContext {
    pub(crate) provider: SimulatedProvider,
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    state: Mutex<State>,
    /// Wakes the engine after a state change.
    wakes: Notify,
    /// Signals that the engine has processed the current state.
    changes: watch::Sender<()>,
}

impl SimulatorContext {
    pub(crate) fn new(
        provider: SimulatedProvider,
        config: Config,
        clock: Clock,
        state: State,
    ) -> Self {
        Self {
            provider,
            config,
            clock,
            state: Mutex::new(state),
            wakes: Notify::new(),
            changes: watch::Sender::new(()),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: a panic cannot leave the state unusable for the next call.
        self.state.lock()
    }

    /// Wakes the engine after a state change.
    pub(crate) fn changed(&self) {
        self.wakes.notify_one();
    }

    /// Waits for a state change. Called by the engine.
    pub(crate) async fn wait_for_change(&self) {
        self.wakes.notified().await;
    }

    /// Signals that the state is up to date. Called by the engine.
    pub(crate) fn notify_waiters(&self) {
        self.changes.send_replace(());
    }

    /// Returns how the provider is unreachable for this client, or `None` if it is reachable.
    pub(crate) fn cuts_off(&self, client: IpAddr) -> Option<UnreachableMode> {
        let state = self.state();
        let now = self.clock.now();
        state
            .schedule
            .now(now)
            .find_map(|fault| fault.cuts_off(client))
    }

    /// Waits until the condition is false.
    pub(crate) async fn wait_while(&self, is_so: impl Fn(&State, ScaledInstant) -> bool) {
        let mut changes = self.changes.subscribe();
        while is_so(&self.state(), self.clock.now()) {
            // The sender lives as long as `self`.
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Counts a call and draws the faults that hit it.
    pub(crate) fn draw_call_fault(&self, is_write: bool) -> CallFault {
        let mut state = self.state();
        let now = self.clock.now();
        state.calls += 1;
        let state = &*state;
        let mut lots = seeded_rng(self.config.seed, OF_CALLS + state.calls);

        let mut injected_fault = CallFault::default();
        for fault in state.schedule.now(now) {
            if let Some(delay) = fault.slows(is_write) {
                injected_fault.slowed += self.clock.real_duration(delay.draw(&mut lots));
            }

            let hits = fault
                .chance(is_write)
                .is_some_and(|percent| lots.u8(0..100) < percent.get());
            match fault {
                ApiFault::Down {} => {
                    let text = "503 Service Unavailable";
                    injected_fault.answer = Some(ApiResponse::html(
                        http::StatusCode::SERVICE_UNAVAILABLE,
                        text,
                    ));
                }
                ApiFault::Silence { .. } if hits => injected_fault.is_ignored = true,
                ApiFault::LostAnswers { .. } if hits => injected_fault.is_lost = true,
                ApiFault::Errors { status, .. } if hits && injected_fault.answer.is_none() => {
                    injected_fault.answer = Some(state.simulated_api.simulated(*status));
                }
                _ => {}
            }
        }
        injected_fault
    }

    /// Answers a call as the provider does.
    pub(crate) fn answer(&self, call: &ApiRequest) -> Reply {
        let now = self.clock.now();
        let mut state = self.state();
        let State {
            world,
            schedule,
            limits,
            simulated_api,
            ..
        } = &mut *state;

        let mut call_context = CallContext {
            config: &self.config,
            clock: &self.clock,
            now,
            world,
            schedule,
            limits,
        };
        let reply = match simulated_api {
            SimulatedApi::Ovh(access) => Reply::Now(ovh::answer(access, call, &mut call_context)),
            SimulatedApi::Robot(access) => robot::answer(access, call, &mut call_context),
        };
        drop(state);
        self.changed(); // there may be a new task
        reply
    }

    /// Waits for a task to end and returns the response to the call that started it.
    pub(crate) async fn answer_after(&self, id: TaskId) -> ApiResponse {
        let _cancels = self
            .config
            .robot
            .cancels_on_disconnect
            .then(|| CancelOnDrop(self, id));
        self.wait_while(|state, _| {
            state
                .world
                .task(id)
                .is_some_and(|task| !task.status.is_final())
        })
        .await;

        let state = self.state();
        match state.world.task(id) {
            Some(task) => robot::answer_after(task, &state.world, &self.config),
            None => robot::simulated(500),
        }
    }
}

/// Cancels a task that is unfinished when its caller disconnects.
struct CancelOnDrop<'a>(&'a SimulatorContext, TaskId);

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if self
            .0
            .state()
            .world
            .end(self.1, Status::Cancelled, self.0.clock.now())
        {
            self.0.changed();
        }
    }
}
