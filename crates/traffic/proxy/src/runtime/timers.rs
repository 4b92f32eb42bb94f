//! Timers for deadlines that are postponed often.

use rustix::time::{ClockId, clock_gettime};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// Reads a coarse monotonic clock, for per-message timestamps. It is accurate to a few milliseconds
/// and several times faster than the exact clock (`clock_gettime(2)`, `CLOCK_MONOTONIC_COARSE`).
pub(crate) fn coarse_now() -> Duration {
    let now = clock_gettime(ClockId::MonotonicCoarse);
    Duration::new(
        now.tv_sec.unsigned_abs(),
        u32::try_from(now.tv_nsec).unwrap_or_default(),
    )
}

/// A timer that moves to a later deadline only after it has fired, because a reset costs more than
/// most requests wait.
#[derive(Debug, Default)]
pub(crate) struct LazyTimer {
    timer: Option<Pin<Box<Sleep>>>,
}

impl LazyTimer {
    /// Ready once the deadline has passed.
    pub(crate) fn poll_until(&mut self, cx: &mut Context<'_>, deadline: Instant) -> Poll<()> {
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() > deadline {
            timer.as_mut().reset(deadline);
        }

        loop {
            ready!(timer.as_mut().poll(cx));
            if timer.deadline() >= deadline {
                return Poll::Ready(());
            }
            timer.as_mut().reset(deadline);
        }
    }
}

#[derive(Debug)]
pub(crate) struct IdleTimeout {
    limit: Duration,
    since: Option<Instant>,
    timer: LazyTimer,
}

impl IdleTimeout {
    pub(crate) const fn new(limit: Duration) -> Self {
        Self {
            limit,
            since: None,
            timer: LazyTimer { timer: None },
        }
    }

    pub(crate) const fn limit(&self) -> Duration {
        self.limit
    }

    /// Returns the length of the current silence.
    pub(crate) fn elapsed(&self) -> Duration {
        self.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Restarts the timeout, because data arrived.
    pub(crate) const fn reset(&mut self) {
        self.since = None;
    }

    /// Ready once no data has arrived for the whole limit.
    pub(crate) fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let since = *self.since.get_or_insert_with(Instant::now);
        self.timer.poll_until(cx, since + self.limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    #[tokio::test(start_paused = true)]
    async fn the_timer_follows_earlier_and_later_deadlines() {
        let mut timer = LazyTimer::default();
        let ms = Duration::from_millis;
        for (waits, is_over) in [
            (ms(20), true),
            (ms(3_600_000), false),
            (ms(20), true),
            (ms(40), true),
        ] {
            let deadline = Instant::now() + waits;
            let waiting = poll_fn(|cx| timer.poll_until(cx, deadline));
            let waited = tokio::time::timeout(ms(1_000).min(waits * 50), waiting).await;
            assert_eq!(waited.is_ok(), is_over);
            assert_eq!(Instant::now() >= deadline, is_over);
        }
    }
}
