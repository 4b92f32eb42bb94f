//! Abstraction of the runtime and the clocks that the tasks use.

#[cfg(test)]
use crate::single_node::boot_now;
use futures_util::FutureExt;
use std::future::Future;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use twinsite_consensus::{AsyncRuntime, TokioRuntime};
#[cfg(not(test))]
use twinsite_floating_ip::boot_now;
use twinsite_model::{BootTime, WallTime};

/// An async runtime with the clocks of its machine.
pub trait NodeRuntime: AsyncRuntime {
    /// Reads the lease clock, which keeps counting during suspend.
    fn boot_now() -> BootTime;

    /// Reads the wall clock. Used for display and expiry, never for safety.
    fn wall_now() -> WallTime;

    /// Pauses a periodic check for at most `period`. The checks of a process then run together, so
    /// that an idle node wakes rarely.
    fn next_round(period: Duration) -> impl Future<Output = ()> + Send {
        Self::sleep(period)
    }

    /// Spawns a task on which a lease depends. If the machine has dedicated threads for such tasks,
    /// other tasks cannot delay them.
    fn spawn_urgent<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        Self::spawn(future)
    }

    /// Runs work that may block in the kernel, so that it delays no other task. Returns `None` if
    /// the work did not end.
    fn run_blocking<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        async { Some(work()) }
    }
}

/// Runtime for urgent tasks, in a process that has one.
static URGENT: OnceLock<Handle> = OnceLock::new();

/// Sets the runtime for this process's urgent tasks. Only the first call has an effect.
pub fn set_urgent_runtime(runtime: &Handle) {
    URGENT.get_or_init(|| runtime.clone());
}

/// Returns the runtime for urgent tasks, or the current runtime if none was set.
pub fn urgent_runtime() -> Handle {
    URGENT.get().cloned().unwrap_or_else(Handle::current)
}

/// Returns the last multiple of `period` since the process's first call.
#[allow(clippy::disallowed_methods, reason = "this is where it comes in")]
fn start_of_round(period: Duration) -> Instant {
    static FIRST_CALL: OnceLock<Instant> = OnceLock::new();

    let now = Instant::now();
    let elapsed = now.saturating_duration_since(*FIRST_CALL.get_or_init(|| now));
    now - Duration::from_nanos_u128(elapsed.as_nanos() % period.as_nanos())
}

/// Returns a timer that ticks immediately, and then with [`NodeRuntime::next_round`].
#[allow(clippy::disallowed_methods, reason = "this is where it comes in")]
pub fn rounds(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval_at(start_of_round(period), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

impl NodeRuntime for TokioRuntime {
    fn boot_now() -> BootTime {
        boot_now()
    }

    #[allow(clippy::disallowed_methods, reason = "this is where it comes in")]
    fn next_round(period: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep_until(start_of_round(period) + period)
    }

    fn spawn_urgent<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        urgent_runtime().spawn(future.boxed())
    }

    #[allow(clippy::disallowed_methods, reason = "this is where it comes in")]
    async fn run_blocking<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        tokio::task::spawn_blocking(work).await.ok()
    }

    #[allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "this is where it comes in"
    )]
    fn wall_now() -> WallTime {
        let since_epoch = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap_or_default();
        WallTime(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[allow(
        clippy::disallowed_methods,
        reason = "the test measures the runtime's timers"
    )]
    async fn checks_that_start_apart_end_their_pauses_together_and_never_late() {
        let period = Duration::from_millis(250);
        let pause_after = async |delay| {
            TokioRuntime::sleep(Duration::from_millis(delay)).await;
            let began = Instant::now();
            TokioRuntime::next_round(period).await;
            assert!(began.elapsed() <= period);
            Instant::now()
        };

        // Another test may have made the first call, at a later time than this runtime's.
        TokioRuntime::sleep(Duration::from_hours(1)).await;
        TokioRuntime::next_round(period).await;

        let (early, late) = tokio::join!(pause_after(10), pause_after(200));
        assert_eq!(early, late);

        TokioRuntime::sleep(Duration::from_millis(70)).await;
        let mut ticks = rounds(period);
        ticks.tick().await;
        assert_eq!(Instant::now(), late + Duration::from_millis(70));
        ticks.tick().await;
        assert_eq!(Instant::now(), late + period);
    }
}
