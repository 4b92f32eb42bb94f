//! The stream on which hyper serves HTTP/1.1. It adds what hyper lacks: lenient request targets,
//! interim responses, and notice of a completed flush.
//!
//! hyper does not reveal the size of its buffer, so this stream estimates the buffer's charge from
//! the reads.

use super::client_stream::ClientStream;
use super::client_timeouts::ClientTimeouts;
use super::read_ahead::{READ_BYTES, read_and};
use super::target_encoder::TargetEncoder;
use crate::runtime::memory::{Charge, SLOW_READ_BYTES};
use bytes::{Buf, Bytes};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Time for which the rest of a refused upload is discarded.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of copies of its input that a connection can hold: hyper's buffer, and those on the way
/// to an upstream.
const INPUT_COPIES: usize = 4;
/// Charges are whole multiples of this size, so that a head below 1 KiB changes none.
const CHARGE_STEP_BYTES: usize = 4 * 1024;

/// A client's stream while it carries HTTP/1.1.
pub(crate) struct Http1ClientIo {
    stream: ClientStream,
    shared: Rc<ClientTimeouts>,
    encoder: TargetEncoder,
    /// Input that has grown by encoding and that hyper has not read yet.
    unread: Bytes,
    /// Output from the outbox that has not been written yet.
    unwritten: Bytes,
    linger: Option<Pin<Box<Sleep>>>,
    /// The most bytes of the current request that were in hyper's buffer at once.
    request_peak: usize,
    /// The same for all requests. An idle connection keeps that buffer.
    connection_peak: usize,
    buffer_bytes: usize,
    /// The input buffers' part of the client's memory.
    input_charge: Charge,
}

impl Http1ClientIo {
    pub(crate) fn new(
        stream: ClientStream,
        shared: Rc<ClientTimeouts>,
        buffer_bytes: usize,
    ) -> Self {
        Self {
            stream,
            request_peak: 0,
            connection_peak: 0,
            buffer_bytes,
            input_charge: shared.memory.charge(0),
            shared,
            encoder: TargetEncoder::default(),
            unread: Bytes::new(),
            unwritten: Bytes::new(),
            linger: None,
        }
    }

    /// Returns the stream of an upgraded connection and its unread input, which begins with
    /// `buffered`.
    pub(crate) fn into_parts(self, buffered: Bytes) -> (ClientStream, Bytes) {
        self.shared.unflushed.set(0);
        let unread = if self.unread.is_empty() {
            buffered
        } else {
            [buffered, self.unread].concat().into()
        };
        (self.stream, unread)
    }

    fn poll_unwritten(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.unwritten.advance(count),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads from the client. The bytes land in `buf` if they need no encoding, and otherwise in
    /// `unread`.
    #[inline]
    fn poll_read_and_encode(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();

        // A client that holds much memory is read in steps of `SLOW_READ_BYTES`. A smaller `buf`
        // needs no such limit.
        let limit = if buf.remaining() > SLOW_READ_BYTES {
            self.shared.memory.read_limit()
        } else {
            None
        };

        if limit.is_none() && self.encoder.is_within_body() {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        } else {
            // A direct system call needs an initialised buffer, and hyper's is not. So a head is
            // read into the core's buffer, and copied.
            let limit = limit.unwrap_or(READ_BYTES).min(buf.remaining());
            ready!(read_and(cx, &mut self.stream, Some(limit), |_, read| {
                buf.put_slice(read);
                Poll::Ready(Ok(()))
            }))?;
        }

        // Encoding makes the bytes longer, so they may not fit into `buf`. The read is undone,
        // and the encoded bytes are delivered from `unread` instead.
        if let Some(encoded) = self.encoder.encode(&buf.filled()[before..]) {
            self.unread = encoded.into();
            buf.set_filled(before);
        }
        Poll::Ready(Ok(()))
    }

    /// Raises the charge after hyper has got `count` more bytes. It falls only between requests.
    #[inline]
    fn charge_input(&mut self, count: usize, is_body: bool) {
        // hyper keeps a head until it is complete, so its reads add up. It passes a body on, so
        // only the largest read counts.
        let buffered = if is_body {
            self.request_peak.max(count)
        } else {
            self.request_peak + count
        };
        self.request_peak = buffered.min(self.buffer_bytes);
        self.connection_peak = self.connection_peak.max(self.request_peak);
        self.input_charge
            .raise(rounded_down(INPUT_COPIES * self.request_peak));
    }
}

const fn rounded_down(bytes: usize) -> usize {
    bytes - bytes % CHARGE_STEP_BYTES
}

impl AsyncRead for Http1ClientIo {
    /// Reads for hyper, percent-encodes request targets, and counts the buffers towards the
    /// client's memory limit.
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();

        // Between requests, the copies of the input are gone, and only hyper's buffer counts.
        if this.shared.is_idle() {
            this.request_peak = 0;
            this.input_charge.set(rounded_down(this.connection_peak));
        }

        // This must be read before `encode` moves the encoder past the new bytes.
        let is_body = this.encoder.is_within_body();
        if this.unread.is_empty() {
            ready!(this.poll_read_and_encode(cx, buf))?;
        }

        if !this.unread.is_empty() {
            buf.put_slice(&this.unread.split_to(this.unread.len().min(buf.remaining())));
        }

        this.charge_input(buf.filled().len() - before, is_body);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Http1ClientIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_unwritten(cx))?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_unwritten(cx))?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Writes the outbox. hyper flushes only with an empty buffer, so the bytes never land inside a
    /// message.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.shared.outbox.poll_flushed().is_ready() {
            ready!(Pin::new(&mut this.stream).poll_flush(cx))?;
            this.shared.unflushed.set(0);
            return Poll::Ready(Ok(()));
        }

        ready!(this.poll_unwritten(cx))?;
        let queued = this.shared.outbox.bytes.take();
        this.unwritten = queued.into();
        ready!(this.poll_unwritten(cx))?;
        ready!(Pin::new(&mut this.stream).poll_flush(cx))?;
        this.shared.unflushed.set(0);

        // The request that waits for this flush runs in the same task.
        this.shared.outbox.is_pending.set(false);
        cx.waker().wake_by_ref();
        Poll::Ready(Ok(()))
    }

    /// Discards the rest of a refused upload. Closing with unread data resets the connection, and
    /// the client may lose the response (RFC 9112 section 9.6).
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.linger.is_none() {
            ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
        }

        if this.encoder.is_within_body() {
            let linger = this
                .linger
                .get_or_insert_with(|| Box::pin(sleep(LINGER_TIMEOUT)));
            while linger.as_mut().poll(cx).is_pending() {
                let discarded = read_and(cx, &mut this.stream, None, |_, read| {
                    Poll::Ready(Ok(read.len()))
                });
                if ready!(discarded)? == 0 {
                    break;
                }
            }
        }

        Poll::Ready(Ok(()))
    }
}
