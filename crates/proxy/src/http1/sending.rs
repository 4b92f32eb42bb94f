//! A request on its way to its upstream: its head, then its body, as it comes.

use crate::passed::Passed;
use crate::upload::{BodyError, RequestBody, Upload};
use bytes::Bytes;
use http::Method;
use http::header::{HeaderName, HeaderValue};
use http::uri::PathAndQuery;
use http_body::Body;
use std::io::{self, IoSlice, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;
use tokio::time::Instant;
use twinsite_connector::Stream;

/// So much of a body is written together with what stands before it, from one place: that costs less than to write from two.
const SMALL: usize = 2 * 1024;
/// A head's buffer that grew beyond this is not kept.
const KEPT_MAX: usize = 16 * 1024;

/// What is asked, without its body.
pub(crate) struct Asked<'a> {
    pub(crate) method: &'a Method,
    pub(crate) target: &'a PathAndQuery,
    pub(crate) headers: &'a Passed,
}

/// Why it does not get there.
pub(super) enum Fault {
    /// The connection took nothing of it.
    Unsent,
    /// Its client's own doing.
    Body(BodyError),
}

/// How far it is.
#[derive(Default)]
pub(super) struct Sending {
    /// What is to be written first: a head, or the size of a chunk.
    head: Vec<u8>,
    /// How much of it is written.
    written: usize,
    /// Then this, of the body.
    data: Bytes,
    /// Then this.
    tail: &'static [u8],
    /// None when all of it has come.
    body: Option<RequestBody>,
    upload: Option<Upload>,
    is_chunked: bool,
    /// The part of the body that stands in `head`, as long as nothing is written.
    taken: Bytes,
    has_begun: bool,
    unflushed: bool,
    /// The connection takes nothing more, or would take what makes no sense.
    is_broken: bool,
}

impl Sending {
    /// Begins another one.
    pub(super) fn begin(&mut self, asked: &Asked<'_>, body: Option<RequestBody>) {
        let mut head = std::mem::take(&mut self.head);
        head.clear();
        for part in [asked.method.as_str(), " ", asked.target.as_str(), " HTTP/1.1\r\n"] {
            head.extend_from_slice(part.as_bytes());
        }
        let mut line = |name: &HeaderName, value: &HeaderValue| {
            for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
                head.extend_from_slice(part);
            }
        };
        asked.headers.each(&mut line);
        let body = body.filter(|body| !body.is_end_stream());
        let length = body.as_ref().map(|body| body.size_hint().exact());
        // Writing to memory cannot fail.
        let _written = match length {
            None if expects_body(asked.method) => head.write_all(b"content-length: 0\r\n\r\n"),
            None => head.write_all(b"\r\n"),
            Some(Some(length)) => write!(head, "content-length: {length}\r\n\r\n"),
            Some(None) => head.write_all(b"transfer-encoding: chunked\r\n\r\n"),
        };
        let upload = body.as_ref().map(RequestBody::upload);
        *self = Self { head, body, upload, is_chunked: length == Some(None), ..Self::default() };
    }

    /// Since when it has been the upstream's turn.
    pub(super) fn upstreams_turn_since(&self, begun: Instant) -> Instant {
        self.upload.as_ref().map_or(begun, |upload| upload.upstreams_turn_since(begun))
    }

    /// Whether all of it is sent.
    pub(super) const fn is_done(&self) -> bool {
        self.is_over() && !self.is_broken
    }

    /// Whether nothing more will be sent.
    pub(super) const fn is_over(&self) -> bool {
        self.is_broken || (self.body.is_none() && !self.has_more() && !self.unflushed)
    }

    const fn has_more(&self) -> bool {
        self.written < self.head.len() || !self.data.is_empty() || !self.tail.is_empty()
    }

    /// The body, of which nothing was sent.
    pub(super) fn take_back(&mut self) -> Option<RequestBody> {
        let (data, taken) = (std::mem::take(&mut self.data), std::mem::take(&mut self.taken));
        let mut body = self.body.take()?;
        body.put_back(if taken.is_empty() { data } else { taken });
        Some(body)
    }

    /// Sends as much as there is and as is taken. Ready when all is sent, or nothing more will be.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, stream: &mut Stream) -> Poll<Result<(), Fault>> {
        loop {
            // A first part goes along with the head.
            if !self.has_more() || (!self.has_begun && self.data.is_empty() && self.taken.is_empty()) {
                self.take_of_body(cx).map_err(|error| {
                    self.is_broken = true;
                    Fault::Body(error)
                })?;
            }
            if self.is_broken {
                return Poll::Ready(Ok(()));
            }
            if !self.has_more() {
                let flushed =
                    if self.unflushed { ready!(Pin::new(&mut *stream).poll_flush(cx)) } else { Ok(()) };
                (self.unflushed, self.is_broken) = (false, flushed.is_err());
                return if self.body.is_some() { Poll::Pending } else { Poll::Ready(Ok(())) };
            }
            match ready!(self.write(cx, stream)) {
                Ok(count) => self.wrote(count),
                Err(_) if !self.has_begun => return Poll::Ready(Err(Fault::Unsent)),
                Err(_) => {
                    self.is_broken = true;
                    self.body = None;
                }
            }
        }
    }

    /// Takes what the client has sent meanwhile, if anything.
    fn take_of_body(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        let Some(body) = &mut self.body else { return Ok(()) };
        let (data, is_last) = loop {
            let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) else { return Ok(()) };
            // Trailers are left out: nobody was told of any.
            let data = frame.transpose()?.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
            if !data.is_empty() || body.is_end_stream() {
                break (data, body.is_end_stream());
            }
        };
        if self.written == self.head.len() {
            self.head.clear();
            self.written = 0;
        }
        if self.is_chunked && !data.is_empty() {
            // Writing to memory cannot fail.
            let _written = write!(self.head, "{:x}\r\n", data.len());
        }
        self.tail = match (self.is_chunked, data.is_empty(), is_last) {
            (true, false, true) => b"\r\n0\r\n\r\n",
            (true, false, false) => b"\r\n",
            (true, true, true) => b"0\r\n\r\n",
            _ => b"",
        };
        if data.len() <= SMALL {
            self.head.extend_from_slice(&data);
            self.head.extend_from_slice(std::mem::take(&mut self.tail));
            self.taken = if self.has_begun { Bytes::new() } else { data };
        } else {
            self.data = data;
        }
        if is_last && self.has_begun {
            self.body = None;
        }
        Ok(())
    }

    fn write(&self, cx: &mut Context<'_>, stream: &mut Stream) -> Poll<io::Result<usize>> {
        let parts = [&self.head[self.written..], &self.data, self.tail];
        let count = if self.data.is_empty() && self.tail.is_empty() {
            ready!(Pin::new(stream).poll_write(cx, parts[0]))?
        } else {
            ready!(Pin::new(stream).poll_write_vectored(cx, &parts.map(IoSlice::new)))?
        };
        Poll::Ready(if count == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(count) })
    }

    fn wrote(&mut self, count: usize) {
        (self.has_begun, self.unflushed, self.taken) = (true, true, Bytes::new());
        if self.body.as_ref().is_some_and(Body::is_end_stream) {
            self.body = None;
        }
        let of_head = count.min(self.head.len() - self.written);
        self.written += of_head;
        let of_data = (count - of_head).min(self.data.len());
        drop(self.data.split_to(of_data));
        self.tail = &self.tail[count - of_head - of_data..];
        if !self.has_more() && self.head.capacity() > KEPT_MAX {
            (self.head, self.written) = (Vec::new(), 0);
        }
    }
}

/// What a request without a body says of its length: one that usually has a body says that there is none (RFC 9110 section
/// 8.6).
fn expects_body(method: &Method) -> bool {
    [Method::POST, Method::PUT, Method::PATCH].contains(method)
}
