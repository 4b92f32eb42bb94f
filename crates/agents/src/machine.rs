//! The machine that agents run on: its runtime, and its clocks.

use futures_util::FutureExt;
use std::future::Future;
use std::sync::OnceLock;
use tokio::runtime::Handle;
use twinsite_consensus::{AsyncRuntime, TokioRuntime};
use twinsite_model::{BootTime, WallTime};

/// A runtime, with the clocks of the machine below it.
pub trait Machine: AsyncRuntime {
    /// The clock of leases, which counts through suspend.
    fn boot_now() -> BootTime;

    /// The wall clock. For people and expiries; never for safety.
    fn wall_now() -> WallTime;

    /// Spawns a task on which a lease depends. Where a machine has threads for such tasks, they wait for no others.
    fn spawn_urgent<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        Self::spawn(future)
    }
}

/// Runtime for urgent tasks, in a process that has one.
static URGENT: OnceLock<Handle> = OnceLock::new();

/// Has the urgent tasks of this process run on this runtime, from here on and for good.
pub fn set_urgent_runtime(runtime: &Handle) {
    URGENT.get_or_init(|| runtime.clone());
}

/// Runtime for urgent tasks; the present one in a process that has none for them.
pub fn urgent_runtime() -> Handle {
    URGENT.get().cloned().unwrap_or_else(Handle::current)
}

impl Machine for TokioRuntime {
    fn boot_now() -> BootTime {
        twinsite_floating_ip::boot_now()
    }

    fn spawn_urgent<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        urgent_runtime().spawn(future.boxed())
    }

    #[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this is where it comes in")]
    fn wall_now() -> WallTime {
        let since_epoch =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        WallTime(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }
}
