//! Abstraction of the runtime and the clocks that the tasks use.

#[cfg(test)]
use crate::single_node::boot_now;
use futures_util::FutureExt;
use std::future::Future;
use std::sync::OnceLock;
use tokio::runtime::Handle;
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

impl NodeRuntime for TokioRuntime {
    fn boot_now() -> BootTime {
        boot_now()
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
