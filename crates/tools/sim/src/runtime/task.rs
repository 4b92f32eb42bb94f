//! Spawning and joining tasks.

use super::executor::{self, ProcessId};
use futures_util::FutureExt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::oneshot;

/// The task was killed with its process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the task's process was killed")]
pub(crate) struct JoinError;

/// Waits for a task's result. Dropping it detaches the task.
#[derive(Debug)]
pub(crate) struct JoinHandle<T>(oneshot::Receiver<T>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map_err(|_| JoinError)
    }
}

/// Spawns a task in a process. The task never runs if the process was killed.
pub(crate) fn spawn<F>(process: ProcessId, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let (done, is_done) = oneshot::channel();
    // An `async` block would hold the future twice.
    executor::add(
        process,
        Box::pin(future.map(|value| drop(done.send(value)))),
    );
    JoinHandle(is_done)
}
