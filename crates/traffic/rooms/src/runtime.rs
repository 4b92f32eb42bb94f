//! The runtime abstraction: clock, timers and tasks. Production uses tokio, and the simulation uses
//! its own executor.
#![allow(clippy::disallowed_methods, reason = "this is where time comes in")]

use std::future::Future;
use std::ops::Add;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// A boxed future, so that the traits of this crate work behind `dyn`.
pub type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// An instant on the clock of one [`Runtime`], as the time since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct RuntimeInstant(pub Duration);

impl RuntimeInstant {
    /// Returns the time since `earlier`, or zero if `earlier` is in the future.
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for RuntimeInstant {
    type Output = Self;

    fn add(self, later: Duration) -> Self {
        Self(self.0.saturating_add(later))
    }
}

/// A clock and an executor. Every request reads the clock, so reading must be cheap.
pub trait Runtime: Send + Sync + 'static {
    /// Returns the current time. The clock is monotonic.
    fn now(&self) -> RuntimeInstant;

    /// Returns a timer that the caller polls on its own runtime.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Runs a task to completion, independently of the caller.
    fn spawn(&self, work: BoxFuture<'static, ()>);
}

/// The tokio runtime that was current when the service started.
pub(crate) struct TokioAdapter {
    begun: Instant,
    handle: tokio::runtime::Handle,
}

impl TokioAdapter {
    pub(crate) fn current() -> Self {
        Self {
            begun: Instant::now(),
            handle: tokio::runtime::Handle::current(),
        }
    }
}

impl Runtime for TokioAdapter {
    fn now(&self) -> RuntimeInstant {
        RuntimeInstant(self.begun.elapsed())
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        drop(self.handle.spawn(work));
    }
}

/// Returns the result of `work`, or `None` on timeout.
pub(crate) async fn timeout<T>(
    runtime: &dyn Runtime,
    duration: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = pin!(work);
    let sleep = runtime.sleep(duration);
    tokio::select! {
        biased;
        result = &mut work => Some(result),
        () = sleep => None,
    }
}

/// An interval timer whose first tick is immediate. A late tick delays the following ones.
pub(crate) struct IntervalTimer {
    every: Duration,
    next: BoxFuture<'static, ()>,
}

impl IntervalTimer {
    pub(crate) fn new(runtime: &dyn Runtime, every: Duration) -> Self {
        Self {
            every,
            next: runtime.sleep(Duration::ZERO),
        }
    }

    /// Waits for the next tick. Cancel-safe.
    pub(crate) async fn next(&mut self, runtime: &dyn Runtime) {
        self.next.as_mut().await;
        self.next = runtime.sleep(self.every);
    }
}
