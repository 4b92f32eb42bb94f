//! Makes the requests of a busy core write back to back.
//!
//! A write to a sleeping receiver must wake that receiver, which costs the sender much time. A
//! request therefore prepares its output, and then goes to the end of the core's run queue. The
//! other ready requests do the same. Their writes then follow each other so closely that the
//! receiver stays awake. On an idle core the queue is empty, and the request continues immediately.

use std::future::poll_fn;
use std::task::{Context, Poll};

/// Puts the task at the end of the run queue. The caller must return the result.
pub(crate) fn requeue<T>(cx: &Context<'_>) -> Poll<T> {
    cx.waker().wake_by_ref();
    Poll::Pending
}

/// Lets the other ready tasks run once. tokio's `yield_now` would also make a system call for new
/// events.
pub(crate) fn after_ready_tasks() -> impl Future<Output = ()> {
    let mut has_waited = false;
    poll_fn(move |cx| {
        if has_waited {
            return Poll::Ready(());
        }
        has_waited = true;
        requeue(cx)
    })
}
