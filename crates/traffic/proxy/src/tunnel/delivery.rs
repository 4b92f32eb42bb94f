//! Delays the end of a broken tunnel until the remaining side has the last bytes of the failed one.
//!
//! A reset discards the kernel's send queue, and so does the close of a socket that still receives
//! data. No event reports that this queue is empty, so a timer checks it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// Time for which the remaining side may take no data.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between two checks doubles, from the first of these to the second.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The state of the data on its way to the remaining side.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) read_bytes: u64,
    pub(super) is_all_written: bool,
    pub(super) unacknowledged_bytes: u32,
}

/// The wait for the last bytes of a broken tunnel.
pub(super) struct Delivery {
    timer: Pin<Box<Sleep>>,
    interval: Duration,
    progress: Progress,
    progressed_at: Instant,
}

impl Delivery {
    pub(super) fn new() -> Self {
        Self {
            timer: Box::pin(sleep(Duration::ZERO)),
            interval: INTERVAL_MIN,
            progress: Progress::default(),
            progressed_at: Instant::now(),
        }
    }

    /// Ready once all bytes are acknowledged, or the receiver has stalled.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        measure: impl Fn() -> Progress,
    ) -> Poll<()> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let now = Instant::now();
            let progress = measure();
            if progress != self.progress {
                self.progress = progress;
                self.progressed_at = now;
            }

            let is_delivered = progress.is_all_written && progress.unacknowledged_bytes == 0;
            if is_delivered || now >= self.progressed_at + STALL_TIMEOUT {
                return Poll::Ready(());
            }

            self.timer.as_mut().reset(now + self.interval);
            self.interval = INTERVAL_MAX.min(2 * self.interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    /// Returns the seconds of the wait, given the length of the send queue at each second.
    async fn wait(queue: fn(u32) -> u32) -> u64 {
        let began = Instant::now();
        let measure = || Progress {
            read_bytes: 9,
            is_all_written: true,
            unacknowledged_bytes: queue(began.elapsed().as_secs() as u32),
        };
        let mut delivery = Delivery::new();
        poll_fn(|cx| delivery.poll(cx, measure)).await;
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_stalled_receiver_is_given_up() {
        assert_eq!(wait(|_| 0).await, 0);
        assert_eq!(wait(|second| 9 - second / 20).await, 180);
        assert_eq!(wait(|_| 9).await, STALL_TIMEOUT.as_secs());
    }
}
