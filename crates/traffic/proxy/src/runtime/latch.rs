//! A flag that any thread can set, and one task can await.

use futures_util::task::AtomicWaker;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

/// A flag that stays set. It wakes only the latest waiter, and is therefore smaller and cheaper than
/// tokio's `Notify`.
#[derive(Default)]
pub(crate) struct Latch {
    is_set: AtomicBool,
    waiter: AtomicWaker,
}

impl Latch {
    pub(crate) fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.waiter.wake();
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Completes once the flag is set.
    pub(crate) fn wait(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| {
            // In this order, a `set` in between is not missed.
            self.waiter.register(cx.waker());
            if self.is_set() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::time::{sleep, timeout};

    #[tokio::test(start_paused = true)]
    async fn a_latch_wakes_its_latest_waiter_and_stays_set() {
        let second = Duration::from_secs(1);
        let latch = Arc::new(Latch::default());
        assert!(timeout(second, latch.wait()).await.is_err());

        let shared = Arc::clone(&latch);
        let waiter = tokio::spawn(async move { shared.wait().await });
        sleep(second).await;
        latch.set();

        timeout(second, waiter).await.unwrap().unwrap();
        timeout(second, latch.wait()).await.unwrap();
    }
}
