//! Pauses the reading of a connection, so that its bodies can be compacted.
//!
//! h2 reads all that has arrived, and needs a few hundred bytes for each frame that it queues. One
//! busy gRPC stream sends thousands of small frames within milliseconds.

use super::frame_scanner::FrameScanner;
use super::received::ReceivedBodies;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Number of frames of data after which the reading pauses.
const FRAMES_PER_TURN: u32 = 256;
/// The turns replace h2's own budget for small frames. That budget closes the whole connection, and
/// never gets back the frames that were in flight when a stream was cancelled.
pub(crate) const SMALL_FRAME_BUDGET: usize = usize::MAX;

/// A connection that h2 reads in turns. [`ReceivedBodies::compact`] begins the next turn.
pub(crate) struct Paced<T> {
    inner: T,
    scanner: FrameScanner,
    bodies: Rc<ReceivedBodies>,
}

impl<T> Paced<T> {
    /// `preface_bytes` is the length of the text before the peer's first frame.
    pub(crate) fn new(inner: T, preface_bytes: usize, bodies: &Rc<ReceivedBodies>) -> Self {
        Self {
            inner,
            scanner: FrameScanner::after(preface_bytes),
            bodies: Rc::clone(bodies),
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Paced<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.bodies.new_frames.get() >= FRAMES_PER_TURN {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let before = buf.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(cx, buf))?;

        let frames = self.scanner.scan(&buf.filled()[before..]);
        self.bodies.new_frames.update(|count| count + frames.data);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Paced<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
