//! Times out a client that stops reading one response.
//!
//! An HTTP/2 client can close the window of one stream and keep the connection alive. The body
//! would never be polled again, and its upstream would wait indefinitely.

use http::Response;
use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// The state that a stream's task shares with its request: the stall timeout, and interim
/// responses.
#[derive(Debug, Default)]
pub(crate) struct StreamState {
    /// Time at which the last body frame was produced, if the body has not been polled since.
    waiting_since: Cell<Option<Instant>>,
    limit: Cell<Duration>,
    interim: RefCell<Vec<Response<()>>>,
}

impl StreamState {
    /// Sets how long the client may stop reading.
    pub(crate) fn set_stall_timeout(&self, limit: Duration) {
        self.limit.set(limit);
    }

    /// Starts the timeout, because a body frame was produced.
    pub(crate) fn start_stall_timeout(&self) {
        self.waiting_since.set(Some(Instant::now()));
    }

    /// Stops the timeout, because the body is polled again.
    pub(crate) fn stop_stall_timeout(&self) {
        self.waiting_since.set(None);
    }

    /// Queues an interim response. The stream's task sends it when the current poll returns.
    pub(crate) fn send_interim(&self, response: Response<()>) {
        self.interim.borrow_mut().push(response);
    }

    pub(super) fn take_interim(&self) -> Vec<Response<()>> {
        self.interim.take()
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.waiting_since.get()? + self.limit.get())
    }
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<StreamState>>> = const { RefCell::new(None) };
}

/// Returns the state of the stream that is being polled. `None` on HTTP/1.1, where the connection
/// has the timeout.
pub(crate) fn current_stream() -> Option<Rc<StreamState>> {
    CURRENT.with_borrow(Clone::clone)
}

/// Runs a future until it ends or its client stalls for too long. Returns whether it has ended.
/// Dropping the unfinished future resets its stream.
pub(super) fn with_stall_timeout<F: Future>(future: F) -> impl Future<Output = bool> {
    // Boxed, because the runtime moves a task several times when it starts and ends.
    let mut future = Box::pin(future);
    let stream_timeout = Rc::<StreamState>::default();
    let mut timer = None::<Pin<Box<Sleep>>>;
    poll_fn(move |cx| {
        CURRENT.set(Some(Rc::clone(&stream_timeout)));
        let polled = future.as_mut().poll(cx);
        CURRENT.set(None);
        if polled.is_ready() {
            return Poll::Ready(true);
        }

        let Some(deadline) = stream_timeout.deadline() else {
            timer = None;
            return Poll::Pending;
        };

        let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        timer.as_mut().poll(cx).map(|()| false)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn only_a_client_with_unread_data_times_out() {
        let limit = Duration::from_millis(50);
        let handed_over = |is_requested: bool| {
            let mut first = true;
            with_stall_timeout(poll_fn(move |_| {
                let stream = current_stream().unwrap();
                stream.set_stall_timeout(limit);
                if std::mem::take(&mut first) {
                    stream.start_stall_timeout();
                    if is_requested {
                        stream.stop_stall_timeout();
                    }
                }
                Poll::<()>::Pending
            }))
        };

        let begun = Instant::now();
        timeout(Duration::from_secs(60), handed_over(false))
            .await
            .unwrap();
        assert!(begun.elapsed() >= limit);
        assert!(
            timeout(4 * limit, handed_over(true)).await.is_err(),
            "its upstream is slow"
        );
        assert!(current_stream().is_none());
    }
}
