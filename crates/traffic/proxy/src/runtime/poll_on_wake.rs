//! Waits cheaply for a rare event next to a busy one.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// A future that is polled only after it has woken the task itself.
///
/// `select!` polls all its branches whenever one of them wakes the task. For watch channels and
/// timers, that takes one or more locks on every poll of a connection.
pub(crate) struct PollOnWake<F> {
    future: F,
    wake_flag: Option<(Arc<WakeFlag>, Waker)>,
}

/// A waker that sets a flag and then wakes the task.
struct WakeFlag {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Wraps a future so that it is polled only after it wakes the task.
pub(crate) const fn poll_on_wake<F: Future + Unpin>(future: F) -> PollOnWake<F> {
    PollOnWake {
        future,
        wake_flag: None,
    }
}

impl<F: Future + Unpin> Future for PollOnWake<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        let known = this
            .wake_flag
            .take_if(|(wake_flag, _)| !wake_flag.task.will_wake(cx.waker()));
        drop(known); // it belongs to another task
        if let Some((wake_flag, _)) = &this.wake_flag
            && !wake_flag.is_woken.load(Ordering::Relaxed)
        {
            return Poll::Pending;
        }

        let (wake_flag, waker) = this.wake_flag.get_or_insert_with(|| {
            let wake_flag = Arc::new(WakeFlag {
                is_woken: AtomicBool::new(false),
                task: cx.waker().clone(),
            });
            (Arc::clone(&wake_flag), wake_flag.into())
        });

        // Clear the flag before polling, so that no later wake-up is missed.
        wake_flag.is_woken.swap(false, Ordering::Acquire);
        Pin::new(&mut this.future).poll(&mut Context::from_waker(waker))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::future::poll_fn;
    use std::time::Duration;
    use tokio::sync::Notify;

    /// Runs in a spawned task, because `will_wake` recognises a task's waker but need not recognise
    /// that of `block_on`.
    #[tokio::test(start_paused = true)]
    async fn the_future_is_polled_only_after_its_own_wake() {
        let tasks = tokio::task::LocalSet::new();
        let polls =
            tasks.run_until(async { tokio::task::spawn_local(count_polls_with_one_wake()).await });
        assert_eq!(polls.await.unwrap(), 2);
    }

    async fn count_polls_with_one_wake() -> u32 {
        let often = Notify::new();
        let rare = Notify::new();
        let polls = Cell::new(0);
        let mut notified = Box::pin(rare.notified());
        let mut waited = poll_on_wake(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            notified.as_mut().poll(cx)
        }));

        let turns = async {
            for _ in 0..100 {
                often.notify_one();
                tokio::task::yield_now().await;
            }
            assert_eq!(polls.get(), 1);
            rare.notify_one();
            std::future::pending::<()>().await;
        };
        tokio::pin!(turns);

        let all = async {
            loop {
                tokio::select! {
                    biased;
                    () = often.notified() => {}
                    () = &mut waited => return,
                    () = &mut turns => {}
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(10), all)
            .await
            .expect("its own wake-up arrives");
        polls.get()
    }

    #[tokio::test(start_paused = true)]
    async fn the_future_can_move_to_another_task() {
        let mut waited = poll_on_wake(Box::pin(tokio::time::sleep(Duration::from_millis(20))));
        assert!(
            poll_fn(|_| Poll::Ready(
                Pin::new(&mut waited).poll(&mut Context::from_waker(Waker::noop()))
            ))
            .await
            .is_pending()
        );
        let waiting = tokio::spawn(tokio::time::timeout(Duration::from_secs(10), waited));
        assert!(waiting.await.unwrap().is_ok());
    }
}
