//! Detects a client that has vanished, by a ping after a long silence.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// Interval of the checks, and the time that a client has to answer a ping.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Number of silent intervals before a ping.
const SILENT_CHECKS_MAX: u32 = 3;

/// The next step for a silent connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeepAliveAction {
    Ping,
    Close,
}

/// The keep-alive timer of one connection. Any byte from the client counts as an answer.
pub(super) struct KeepAlive {
    timer: Pin<Box<Sleep>>,
    silent_checks: u32,
}

impl KeepAlive {
    pub(super) fn new() -> Self {
        Self {
            timer: Box::pin(sleep(CHECK_INTERVAL)),
            silent_checks: 0,
        }
    }

    /// Ready when an action is due. Each check clears `has_read`.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        has_read: &Cell<bool>,
    ) -> Poll<KeepAliveAction> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            self.timer.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            self.silent_checks = if has_read.take() {
                0
            } else {
                self.silent_checks + 1
            };
            match self.silent_checks {
                ..SILENT_CHECKS_MAX => {}
                SILENT_CHECKS_MAX => return Poll::Ready(KeepAliveAction::Ping),
                _ => return Poll::Ready(KeepAliveAction::Close),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    #[tokio::test(start_paused = true)]
    async fn a_silent_client_is_pinged_and_then_closed() {
        let mut keep_alive = KeepAlive::new();
        let has_read = Cell::new(false);
        let ping = Some(KeepAliveAction::Ping);
        let close = Some(KeepAliveAction::Close);
        let answered = [(false, None), (false, None), (false, ping), (true, None)];
        let unanswered = [
            (false, None),
            (false, None),
            (false, Some(KeepAliveAction::Ping)),
            (false, close),
        ];

        for (reads, wanted) in answered.into_iter().chain(unanswered) {
            has_read.set(reads);
            keep_alive.timer.as_mut().reset(Instant::now());
            keep_alive.timer.as_mut().await;
            let polled = poll_fn(|cx| Poll::Ready(keep_alive.poll(cx, &has_read))).await;
            assert_eq!(polled, wanted.map_or(Poll::Pending, Poll::Ready));
        }
    }
}
