//! Sends the head and the body of a gRPC call in one packet.
//!
//! hyper passes a body to its connection from another task, just after the connection has taken
//! the head. Each would otherwise get its own packet.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream whose first write after a flush lets the other ready tasks run first. Its writer can
/// then add their output.
pub(crate) struct CoalescingStream<S> {
    stream: S,
    has_yielded: bool,
}

impl<S> CoalescingStream<S> {
    pub(crate) const fn new(stream: S) -> Self {
        Self {
            stream,
            has_yielded: false,
        }
    }

    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.has_yielded, true) {
            return Poll::Ready(());
        }

        // Unlike a direct wake, this wakes no other thread of the runtime.
        pin!(tokio::task::yield_now()).poll(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_turn(cx));
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_turn(cx));
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.has_yielded = false;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::future::poll_fn;
    use std::sync::Arc;
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn each_first_write_includes_the_output_of_a_ready_task() {
        let mut stream = CoalescingStream::new(Vec::new());
        for _ in 0..2 {
            let output = Arc::new(Mutex::new(b"head".to_vec()));
            let for_body = Arc::clone(&output);
            tokio::spawn(async move { for_body.lock().extend(b"+body ") });

            let write = poll_fn(|cx| Pin::new(&mut stream).poll_write(cx, &output.lock()));
            write.await.unwrap();
            stream.flush().await.unwrap();
        }
        assert_eq!(stream.stream, b"head+body head+body ");
    }

    #[tokio::test]
    async fn a_task_that_is_always_ready_does_not_hold_a_write_back() {
        tokio::spawn(poll_fn(|cx| {
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        }));

        let mut stream = CoalescingStream::new(Vec::new());
        let write = tokio::spawn(async move { stream.write_all(b"renewal").await });
        let written = tokio::time::timeout(std::time::Duration::from_secs(10), write).await;
        assert!(matches!(written, Ok(Ok(Ok(())))));
    }
}
