//! Makes the connections of a busy core write back to back.
//!
//! A write to a sleeping receiver must wake that receiver, which costs the sender much time. A
//! connection therefore only prepares a small write. One task makes all such writes, after the
//! core's other ready tasks have prepared theirs. The writes then follow each other so closely that
//! the receiver stays awake, and no connection needs a second poll. On an idle core, the write
//! follows immediately.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use tokio::task::{spawn_local, unconstrained};

/// Largest write to a client that joins a batch, because the batch needs a copy.
pub(crate) const BATCHED_BYTES_MAX: usize = 4 * 1024;

thread_local! {
    static BATCH: RefCell<Vec<Box<dyn FnOnce()>>> = RefCell::default();
}

/// Calls `write` with the core's next batch, on behalf of the task of `cx`.
///
/// `write` must neither wait nor add to the batch. It returns `Ready` if the task has work
/// left, such as an error to handle. The task is then woken.
pub(crate) fn write_in_batch(
    cx: &Context<'_>,
    write: impl FnOnce(&mut Context<'_>) -> Poll<()> + 'static,
) {
    let task: Waker = cx.waker().clone();
    let write_or_wake = move || {
        if write(&mut Context::from_waker(&task)).is_ready() {
            task.wake();
        }
    };

    BATCH.with_borrow_mut(|batch| {
        if batch.is_empty() {
            // A task's budget would end after about a hundred writes.
            spawn_local(unconstrained(async { write_batch() }));
        }
        batch.push(Box::new(write_or_wake));
    });
}

/// Lets the core's other ready tasks run first.
///
/// Unlike `tokio::task::yield_now`, this does not ask the kernel for new events in between.
pub(crate) async fn wait_for_ready_tasks() {
    let mut has_waited = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

fn write_batch() {
    BATCH.with_borrow_mut(|batch| {
        for write in batch.drain(..) {
            write();
        }
    });
}
