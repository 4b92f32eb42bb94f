//! The response bytes that wait for an HTTP/1.1 client.

use http::Response;
use std::cell::{Cell, RefCell};
use std::task::{Context, Poll};

/// Bytes that a request sends past hyper, after all that hyper has buffered.
///
/// The request and the stream run in one task.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) is_pending: Cell<bool>,
    /// Whether the next write may join a batch.
    is_batched: Cell<bool>,
    pub(crate) bytes: RefCell<Vec<u8>>,
}

impl Outbox {
    pub(crate) fn send_interim(&self, cx: &Context<'_>, response: &Response<()>) {
        let mut bytes = self.bytes.borrow_mut();
        let status = response.status();
        let reason = status.canonical_reason().unwrap_or_default();
        bytes.extend(format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).bytes());
        for (name, value) in response.headers() {
            bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        bytes.extend(b"\r\n");
        self.request_flush(cx);
    }

    /// Makes the next write a part of a [batch](crate::runtime::batching).
    pub(crate) fn batch_next_write(&self) {
        self.is_batched.set(true);
    }

    /// Whether this write may join a batch.
    pub(crate) fn take_batch_permission(&self) -> bool {
        self.is_batched.take()
    }

    /// Makes [`Self::poll_flushed`] wait until all earlier output has reached the socket.
    pub(crate) fn request_flush(&self, cx: &Context<'_>) {
        self.is_pending.set(true);
        cx.waker().wake_by_ref();
    }

    /// Ready once the output has reached the socket. The stream wakes the task then.
    pub(crate) fn poll_flushed(&self) -> Poll<()> {
        if self.is_pending.get() {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }
}
