//! A runtime whose time, randomness and task order derive from a seed.
//!
//! The cluster's code is generic over openraft's `AsyncRuntime`, and gets [`SimRuntime`] here.
//! Tasks belong to a *process*, and processes to a *machine* with its own clocks. A process can be
//! frozen (its tasks stop, its clock runs) or killed (its tasks are dropped). A machine can be
//! paused together with its clock. True time advances only when all tasks are idle.

#![allow(
    clippy::expect_used,
    reason = "an inconsistent simulation panics, and its seed is reported"
)]

mod executor;
mod task;
mod time;

pub(crate) use executor::{Executor, MachineId, ProcessId};
pub(crate) use task::{JoinError, JoinHandle, spawn};
pub(crate) use time::{Elapsed, SimInstant, Sleep, Timeout};

use rand::SeedableRng;
use rand::rngs::StdRng;
use std::future::Future;
use std::io;
use std::time::Duration;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::runtime::tokio::{TokioMpsc, TokioMutex, TokioOneshot, TokioWatch};
use twinsite_consensus::runtime::traits::{Instant, OptionalSend};
use twinsite_consensus::{AsyncRuntime, Consensus};
use twinsite_model::{BootTime, WallTime};

/// The simulated runtime. All its work happens on the simulation's thread.
#[derive(Debug)]
pub(crate) struct SimRuntime;

impl AsyncRuntime for SimRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = SimInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = StdRng;
    // These primitives need no runtime, because they are only lists of wakers.
    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(executor::current_process(), future)
    }

    fn sleep(duration: Duration) -> Sleep {
        Sleep::until(SimInstant::now() + duration)
    }

    fn sleep_until(deadline: SimInstant) -> Sleep {
        Sleep::until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Timeout<F> {
        Timeout::new(future, Self::sleep(duration))
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: SimInstant,
        future: F,
    ) -> Timeout<F> {
        Timeout::new(future, Self::sleep_until(deadline))
    }

    fn is_panic(_: &JoinError) -> bool {
        false // a panic ends the simulation itself
    }

    fn thread_rng() -> StdRng {
        StdRng::seed_from_u64(executor::draw())
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        Executor::new(0).block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        std::future::ready(Ok(work()))
    }
}

impl NodeRuntime for SimRuntime {
    fn boot_now() -> BootTime {
        executor::boot_now()
    }

    fn wall_now() -> WallTime {
        executor::wall_now()
    }
}

/// The consensus on the simulated runtime.
pub(crate) type Raft = Consensus<SimRuntime>;

#[cfg(test)]
mod tests;
