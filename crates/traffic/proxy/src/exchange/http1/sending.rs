//! Writes a request to an upstream: the head, then the body as it arrives.
//!
//! Until the first byte is written, the body can be taken back, so that the request can be retried
//! on another connection.

use crate::accept::client_body::BodyError;
use crate::exchange::upload::{RequestBody, Upload};
use crate::exchange::upstream_headers::UpstreamHeaders;
use crate::runtime::direct_io::Direct;
use bytes::Bytes;
use http::Method;
use http::uri::PathAndQuery;
use http_body::Body;
use std::io::{self, IoSlice, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;
use tokio::time::Instant;
use twinsite_connector::Stream;

/// Body parts up to this size are copied into `prefix`, because one write buffer is cheaper
/// than two.
const COPIED_BYTES_MAX: usize = 2 * 1024;
/// Size of a usual head. A new buffer would otherwise grow to it in seven steps.
const HEAD_BYTES_USUAL: usize = 1_000;
/// A `prefix` that has grown beyond this size is freed.
const KEPT_BYTES_MAX: usize = 16 * 1024;

/// A request without its body.
pub(crate) struct RequestHead<'a> {
    pub(crate) method: &'a Method,
    pub(crate) target: &'a PathAndQuery,
    pub(crate) headers: &'a UpstreamHeaders,
}

/// Reasons for which sending a request fails.
pub(super) enum SendError {
    /// The first write failed, so a retry is safe. `take_back` returns the body for it.
    Unsent,
    /// The client's body failed.
    Body(BodyError),
}

/// The write state of a request.
#[derive(Default)]
pub(super) struct RequestSender {
    /// Bytes to write first: the request head, a chunk size, or a small part of the body.
    prefix: Vec<u8>,
    /// Number of bytes of `prefix` already written.
    written: usize,
    /// Body data, written after `prefix`.
    data: Bytes,
    /// Chunk terminator, written after `data`.
    tail: &'static [u8],
    /// `None` once the whole body has been read.
    body: Option<Box<RequestBody>>,
    /// The body's progress, by which timeouts leave out the wait for the client. It outlives
    /// `body`.
    upload: Option<Upload>,
    is_chunked: bool,
    /// The body data that was copied into `prefix`. Kept until the first write, so that it can be
    /// returned.
    copied_data: Bytes,
    has_written: bool,
    /// Whether bytes were written since the last flush, so that TLS may still buffer them.
    unflushed: bool,
    /// Sending has stopped, because the connection or the body failed.
    is_broken: bool,
}

impl RequestSender {
    /// Resets the sender for a new request, and encodes its head. [`Self::poll`] sends it.
    pub(super) fn begin(&mut self, request: &RequestHead<'_>, body: Option<Box<RequestBody>>) {
        // The previous request's buffer is reused, to save an allocation.
        let mut prefix = std::mem::take(&mut self.prefix);
        prefix.clear();
        prefix.reserve(HEAD_BYTES_USUAL);
        for part in [
            request.method.as_str(),
            " ",
            request.target.as_str(),
            " HTTP/1.1\r\n",
        ] {
            prefix.extend_from_slice(part.as_bytes());
        }

        request.headers.write_to(&mut prefix);

        let body = body.filter(|body| !body.is_end_stream());

        // The headers above have no length or transfer coding, so those follow from the body.
        // `None` is no body, and `Some(None)` is a body of unknown length.
        let length = body.as_ref().map(|body| body.size_hint().exact());

        // Writing to memory cannot fail.
        let _written = match length {
            None if expects_body(request.method) => prefix.write_all(b"content-length: 0\r\n\r\n"),
            None => prefix.write_all(b"\r\n"),
            Some(Some(length)) => write!(prefix, "content-length: {length}\r\n\r\n"),
            Some(None) => prefix.write_all(b"transfer-encoding: chunked\r\n\r\n"),
        };

        let upload = body.as_deref().map(RequestBody::upload);
        *self = Self {
            prefix,
            body,
            upload,
            is_chunked: length == Some(None),
            ..Self::default()
        };
    }

    /// Returns the time since which the request has been waiting for the upstream.
    pub(super) fn awaits_upstream_since(&self, begun: Instant) -> Instant {
        self.upload
            .as_ref()
            .map_or(begun, |upload| upload.awaits_upstream_since(begun))
    }

    /// Whether the whole request has been sent.
    pub(super) const fn is_done(&self) -> bool {
        self.is_over() && !self.is_broken
    }

    /// Whether sending has finished or failed.
    pub(super) const fn is_over(&self) -> bool {
        self.is_broken || (self.body.is_none() && !self.has_unwritten() && !self.unflushed)
    }

    const fn has_unwritten(&self) -> bool {
        self.written < self.prefix.len() || !self.data.is_empty() || !self.tail.is_empty()
    }

    /// Returns the body of a request that was not sent.
    pub(super) fn take_back(&mut self) -> Option<Box<RequestBody>> {
        let data = std::mem::take(&mut self.data);
        let copied_data = std::mem::take(&mut self.copied_data);
        let mut body = self.body.take()?;
        body.put_back(if copied_data.is_empty() {
            data
        } else {
            copied_data
        });
        Some(body)
    }

    /// Sends as much as both sides allow. Ready once sending has finished or failed.
    ///
    /// `Ok` does not mean that the whole request was sent; [`Self::is_done`] tells that. Only a
    /// failed body or a failed first write is an error here. The caller's read finds any other
    /// failure.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<Result<(), SendError>> {
        loop {
            // The next body part is taken only when the previous one is written, so a slow upstream
            // slows the client down. The first part is taken early, to share a write with the head.
            let has_only_head =
                !self.has_written && self.data.is_empty() && self.copied_data.is_empty();
            let wants_data = !self.has_unwritten() || has_only_head;
            if wants_data && let Err(error) = self.take_body_part(cx) {
                self.is_broken = true;
                return Poll::Ready(Err(SendError::Body(error)));
            }

            // An earlier write, flush or body part has failed, so no more bytes are sent.
            if self.is_broken {
                return Poll::Ready(Ok(()));
            }

            if !self.has_unwritten() {
                ready!(self.poll_flush(cx, stream));

                // More of the body must come from the client, whose data wakes this task. If the
                // flush has failed, the next call returns `Ready`.
                return if self.body.is_some() {
                    Poll::Pending
                } else {
                    Poll::Ready(Ok(()))
                };
            }

            // A failure after the first byte only stops the sending. The upstream may have
            // responded early and closed, and the caller's read finds either that response or the
            // error.
            match ready!(self.write(cx, stream)) {
                Ok(count) => self.wrote(count),
                Err(_) if !self.has_written => return Poll::Ready(Err(SendError::Unsent)),
                Err(_) => {
                    self.is_broken = true;
                    self.body = None;
                }
            }
        }
    }

    /// Flushes the bytes that TLS may still buffer. A failure stops the sending.
    #[inline]
    fn poll_flush(&mut self, cx: &mut Context<'_>, stream: &mut Stream) -> Poll<()> {
        let flushed = if self.unflushed {
            ready!(Pin::new(&mut Direct(stream)).poll_flush(cx))
        } else {
            Ok(())
        };
        self.unflushed = false;
        self.is_broken = flushed.is_err();
        Poll::Ready(())
    }

    /// Takes the next body part from the client, if one has arrived, and frames it for the next
    /// write.
    fn take_body_part(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        let Some(body) = &mut self.body else {
            return Ok(());
        };

        let (data, is_last) = loop {
            let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) else {
                return Ok(());
            };
            // Trailers are dropped, because no `Trailer` header announced them.
            let data = frame
                .transpose()?
                .and_then(|frame| frame.into_data().ok())
                .unwrap_or_default();
            if !data.is_empty() || body.is_end_stream() {
                break (data, body.is_end_stream());
            }
        };

        self.frame_body_part(data, is_last);

        // Until the first write, the body stays here, so that `take_back` can return it.
        if is_last && self.has_written {
            self.body = None;
        }
        Ok(())
    }

    /// Puts a body part and its chunk framing into `prefix`, `data` and `tail`.
    #[inline]
    fn frame_body_part(&mut self, data: Bytes, is_last: bool) {
        // An unwritten head stays in `prefix`, and the first part is appended to it.
        if self.written == self.prefix.len() {
            self.prefix.clear();
            self.written = 0;
        }

        if self.is_chunked && !data.is_empty() {
            // Writing to memory cannot fail.
            let _written = write!(self.prefix, "{:x}\r\n", data.len());
        }
        // CRLF ends a chunk with data, and a chunk of size zero ends the body.
        self.tail = match (self.is_chunked, data.is_empty(), is_last) {
            (true, false, true) => b"\r\n0\r\n\r\n",
            (true, false, false) => b"\r\n",
            (true, true, true) => b"0\r\n\r\n",
            _ => b"",
        };

        if data.len() <= COPIED_BYTES_MAX {
            self.prefix.extend_from_slice(&data);
            self.prefix
                .extend_from_slice(std::mem::take(&mut self.tail));
            self.copied_data = if self.has_written { Bytes::new() } else { data };
        } else {
            self.data = data;
        }
    }

    fn write(&self, cx: &mut Context<'_>, stream: &mut Stream) -> Poll<io::Result<usize>> {
        let parts = [&self.prefix[self.written..], &self.data, self.tail];
        let count = if self.data.is_empty() && self.tail.is_empty() {
            ready!(Pin::new(&mut Direct(stream)).poll_write(cx, parts[0]))?
        } else {
            ready!(Pin::new(stream).poll_write_vectored(cx, &parts.map(IoSlice::new)))?
        };
        Poll::Ready(if count == 0 {
            Err(io::ErrorKind::WriteZero.into())
        } else {
            Ok(count)
        })
    }

    fn wrote(&mut self, count: usize) {
        self.has_written = true;
        self.unflushed = true;
        self.copied_data = Bytes::new();
        if self.body.as_ref().is_some_and(Body::is_end_stream) {
            self.body = None;
        }

        let of_prefix = count.min(self.prefix.len() - self.written);
        self.written += of_prefix;
        let of_data = (count - of_prefix).min(self.data.len());
        drop(self.data.split_to(of_data));
        self.tail = &self.tail[count - of_prefix - of_data..];

        if !self.has_unwritten() && self.prefix.capacity() > KEPT_BYTES_MAX {
            self.prefix = Vec::new();
            self.written = 0;
        }
    }
}

/// Whether this method usually has a body. A request without one then sends `content-length: 0`
/// (RFC 9110 section 8.6).
fn expects_body(method: &Method) -> bool {
    [Method::POST, Method::PUT, Method::PATCH].contains(method)
}
