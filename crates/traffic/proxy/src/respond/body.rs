//! The response body that is sent to a client, and the statistics recorded when it ends.
//!
//! The idle timeout limits the silence of the source, and the stall timeout the time for which a
//! client does not read. A *quiet* stream, such as gRPC or server-sent events, may be silent until
//! its upstream is lost.

use super::compress::Encoder;
use super::files::FileBody;
use crate::accept::client_body::BodyError;
use crate::accept::client_timeouts::ClientTimeouts;
use crate::accept::fair_share::WorkGuard;
use crate::accept::group::CountGuard;
use crate::accept::http2::StreamState;
use crate::balance::loss::StreamWatcher;
use crate::balance::sticky::SidRecorder;
use crate::exchange::http1::Http1Connection;
use crate::exchange::http2::{Http2Body, STREAM_WINDOW_BYTES};
use crate::exchange::pool::PoolReturn;
use crate::exchange::upload::Upload;
use crate::observe::access_log::{AccessLog, Record};
use crate::observe::guards::Guard;
use crate::observe::request_stats::{RequestSample, RequestStats};
use crate::route::table::UpstreamGuard;
use crate::runtime::memory::Charge;
use crate::runtime::timers::IdleTimeout;
use bytes::Bytes;
use http::{Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use http_body_util::Full;
use std::error::Error as StdError;
use std::fmt::Display;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Instant;

/// A source that holds fewer bytes does not count towards its client's memory.
const BACKLOG_BYTES_MIN: usize = 4 * 1024;

/// The data that is recorded when a request ends.
pub(crate) struct RequestAccounting {
    pub(crate) stats: Arc<RequestStats>,
    pub(crate) core: usize,
    pub(crate) began: Instant,
    pub(crate) status: u16,
    /// Progress of the request body, if there is one.
    pub(crate) upload: Option<Upload>,
    pub(crate) bytes_out: u64,
    /// The access log entry and its log, if logging is on.
    pub(crate) logged: Option<Box<(Record, AccessLog)>>,
}

impl RequestAccounting {
    /// Records the finished request.
    fn count(self, now: Instant) {
        let bytes_in = self.upload.as_ref().map_or(0, Upload::bytes);
        let duration = now.saturating_duration_since(self.began);
        let status = self.status;
        let bytes_out = self.bytes_out;
        self.stats.count(
            self.core,
            RequestSample {
                status,
                duration,
                bytes_in,
                bytes_out,
            },
        );

        if let Some(logged) = self.logged {
            let (mut record, log) = *logged;
            record.duration_us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
            record.status = status;
            record.bytes_in = bytes_in;
            record.bytes_out = bytes_out;
            log.write(&record);
        }
    }
}

/// Guards and counters that live as long as the response.
pub(crate) struct ResponseGuards {
    pub(crate) _work: Option<WorkGuard>,
    /// None before a route is found.
    pub(crate) accounting: Option<RequestAccounting>,
    pub(crate) request: Option<CountGuard>,
    pub(crate) upstream: Option<UpstreamGuard>,
    /// Reader of the body, if it opens a Socket.IO session that must be remembered.
    pub(crate) sid: Option<Box<SidRecorder>>,
    /// State of the client's connection.
    pub(crate) timeouts: Rc<ClientTimeouts>,
    /// With HTTP/2, the stall timeout of this stream. With HTTP/1 it is `None`, and a blocked write
    /// starts the connection's stall timeout.
    pub(crate) stream: Option<Rc<StreamState>>,
}

impl ResponseGuards {
    pub(crate) fn send_interim(&self, cx: &Context<'_>, response: Response<()>) {
        match &self.stream {
            Some(stream) => stream.send_interim(response),
            None => self.timeouts.outbox.send_interim(cx, &response),
        }
    }

    /// Returns the maximum bytes of the next read; `None` unless the client holds so much memory
    /// that it is slowed down. With HTTP/1, such a client must first take the earlier data.
    #[inline]
    fn poll_read_limit(&self, cx: &Context<'_>) -> Poll<Option<usize>> {
        let timeouts = &self.timeouts;
        let limit = self.timeouts.memory.read_limit();
        if limit.is_some() && self.stream.is_none() && timeouts.unflushed.get() > 0 {
            ready!(timeouts.outbox.poll_flushed());
            timeouts.outbox.request_flush(cx);
            return Poll::Pending;
        }
        Poll::Ready(limit)
    }

    /// Looks for the session's id in the body of a Socket.IO handshake. It is recorded before the
    /// client sees it, so that the next request finds this upstream.
    #[inline]
    fn record_session_id(&mut self, frame: &Frame<Bytes>) {
        if let Some(recorder) = &mut self.sid
            && let Some(data) = frame.data_ref()
        {
            let is_done = recorder.read(data);
            if is_done {
                self.sid = None;
            }
        }
    }

    /// Ready once the upstream that sends `body` has vanished. The first call starts the watcher.
    fn poll_vanished(
        &self,
        cx: &mut Context<'_>,
        watcher: &mut Option<Box<StreamWatcher>>,
        body: &UpstreamBody,
    ) -> Poll<()> {
        let stream = match body {
            UpstreamBody::Http1(Some((connection, _))) => Some(connection.stream()),
            UpstreamBody::Http2(..) => None,
            _ => return Poll::Pending,
        };
        let Some(upstream) = &self.upstream else {
            return Poll::Pending;
        };

        let watcher =
            watcher.get_or_insert_with(|| Box::new(StreamWatcher::new(&upstream.load, false)));
        watcher.poll_vanished(cx, stream.as_deref())
    }

    /// Whether the response has an upstream, and that upstream is not lost.
    fn has_live_upstream(&self) -> bool {
        self.upstream
            .as_ref()
            .is_some_and(|upstream| !upstream.load.is_lost())
    }

    fn has_standby_upstream(&self) -> bool {
        let upstream = self.upstream.as_ref();
        upstream.is_some_and(|upstream| upstream.load.is_standby())
    }

    /// Adds the reason for a failure to the access log entry.
    pub(crate) fn log_error(&mut self, error: &dyn Display) {
        if let Some(record) = self.log_record() {
            record.error = Some(error.to_string());
        }
    }

    /// Returns the request's access log entry, if it has one.
    pub(crate) fn log_record(&mut self) -> Option<&mut Record> {
        let (record, _) = self.accounting.as_mut()?.logged.as_deref_mut()?;
        Some(record)
    }
}

impl Drop for ResponseGuards {
    fn drop(&mut self) {
        let now = Instant::now();
        self.timeouts.idle(now);
        // Both fields are only guards. Drop them explicitly: first the upstream, then the request
        // that waited for it.
        drop(self.upstream.take());
        drop(self.request.take());
        if let Some(accounting) = self.accounting.take() {
            accounting.count(now);
        }
    }
}

/// It is always boxed, because a response moves many times on its way to the client.
pub(crate) struct ResponseBody {
    source: Source,
    encoding: Option<Box<Encoding>>,
    guards: ResponseGuards,
}

/// State of streaming compression.
struct Encoding {
    /// `None` once the whole body has been sent.
    encoder: Option<Encoder>,
    /// Trailers to send after the body.
    trailers: Option<Frame<Bytes>>,
    _charge: Charge,
}

enum Source {
    Own(Full<Bytes>),
    /// A streamed body, from an upstream or a file.
    Upstream {
        from: UpstreamBody,
        idle_timeout: IdleTimeout,
        /// Whether silence ends the body only when its upstream is lost.
        may_be_quiet: bool,
        /// Set once the body has kept its client waiting.
        watcher: Option<Box<StreamWatcher>>,
        backlog: Option<Charge>,
    },
    /// The upstream's body has failed. The error is held back until the earlier data has been
    /// written.
    Failed(Option<ResponseBodyError>),
}

/// The source of a streamed response body.
pub(crate) enum UpstreamBody {
    /// A connection that this request holds until the body ends; `None` once it is back in the
    /// pool.
    Http1(Option<(Box<Http1Connection>, PoolReturn)>),
    Http2(Http2Body),
    File(Box<FileBody>),
}

impl UpstreamBody {
    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
        limit: Option<usize>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseBodyError>>> {
        match self {
            Self::Http1(None) => Poll::Ready(None),
            Self::File(file) => file.poll_frame(cx).map_err(Into::into),
            Self::Http1(Some((connection, _))) => {
                connection.read_limit = limit;
                connection.poll_frame(cx).map_err(Into::into)
            }
            Self::Http2(inner) => inner.body.poll_frame(cx).map_err(Into::into),
        }
    }

    /// Counts the bytes that can collect here until the next poll.
    #[inline]
    fn charge_backlog(&self, backlog: &mut Option<Charge>, guards: &ResponseGuards) {
        let within =
            |left: u64, max: usize| usize::try_from(left).map_or(max, |left| left.min(max));
        let bytes = match self {
            Self::Http1(held) => held
                .as_ref()
                .map_or(0, |(connection, _)| connection.buffered()),
            Self::Http2(inner) => within(
                inner.body.size_hint().upper().unwrap_or(u64::MAX),
                STREAM_WINDOW_BYTES as usize,
            ),
            Self::File(file) => 2 * within(file.left, file.read_bytes),
        };

        match backlog {
            Some(charge) if matches!(self, Self::File(_)) => charge.raise(bytes),
            Some(charge) => charge.set(bytes),
            None if bytes >= BACKLOG_BYTES_MIN => {
                *backlog = Some(guards.timeouts.memory.charge(bytes));
            }
            None => {}
        }
    }

    /// Returns the connection to the pool once the body has ended.
    fn give_back_at_end(&mut self) {
        if let Self::Http1(held) = self
            && held
                .as_mut()
                .is_some_and(|(connection, _)| connection.has_ended())
            && let Some((connection, returning)) = held.take()
        {
            returning.give_back(connection);
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(held) => held.is_none(),
            Self::Http2(inner) => inner.body.is_end_stream(),
            Self::File(file) => file.left == 0,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(held) => {
                let left = held
                    .as_ref()
                    .map_or(Some(0), |(connection, _)| connection.left());
                left.map_or_else(SizeHint::default, SizeHint::with_exact)
            }
            Self::Http2(inner) => inner.body.size_hint(),
            Self::File(file) => SizeHint::with_exact(file.left),
        }
    }
}

impl ResponseBody {
    pub(crate) fn own(bytes: Bytes, guards: ResponseGuards) -> Box<Self> {
        Box::new(Self {
            source: Source::Own(Full::new(bytes)),
            encoding: None,
            guards,
        })
    }

    /// Whether the whole body is known to be in this node's memory.
    pub(crate) fn has_arrived(&self) -> bool {
        match &self.source {
            Source::Own(_) => true,
            Source::Upstream {
                from: UpstreamBody::Http1(held),
                ..
            } => held.as_ref().is_none_or(|(connection, _)| {
                connection
                    .left()
                    .is_some_and(|left| left <= connection.buffered() as u64)
            }),
            _ => false,
        }
    }

    /// Whether an upstream has made the response, and not the proxy.
    pub(crate) const fn is_from_upstream(&self) -> bool {
        match &self.source {
            Source::Upstream { from, .. } => !matches!(from, UpstreamBody::File(_)),
            Source::Own(_) | Source::Failed(_) => false,
        }
    }

    /// Wraps an upstream's body. `idle_timeout` is its idle timeout.
    pub(crate) fn upstream(
        mut from: UpstreamBody,
        idle_timeout: Duration,
        guards: ResponseGuards,
    ) -> Box<Self> {
        from.give_back_at_end();
        let idle_timeout = IdleTimeout::new(idle_timeout);
        let mut backlog = None;
        from.charge_backlog(&mut backlog, &guards);
        Box::new(Self {
            source: Source::Upstream {
                from,
                idle_timeout,
                may_be_quiet: false,
                watcher: None,
                backlog,
            },
            encoding: None,
            guards,
        })
    }

    /// Lets the body be quiet for as long as its upstream lives.
    pub(crate) fn allow_silence(&mut self) {
        if let Source::Upstream {
            idle_timeout,
            may_be_quiet,
            ..
        } = &mut self.source
        {
            *idle_timeout = IdleTimeout::new(crate::exchange::streams::CHECK_AFTER);
            *may_be_quiet = true;
        }
    }
}

/// The error that aborted a response.
type ResponseBodyError = Box<dyn StdError + Send + Sync>;

impl ResponseBody {
    /// Records the response status for the statistics.
    pub(crate) fn set_status(&mut self, status: StatusCode) {
        if let Some(accounting) = &mut self.guards.accounting {
            accounting.status = status.as_u16();
        }
    }

    pub(crate) fn mark_event_stream(&mut self) {
        if let Some(request) = &mut self.guards.request {
            request.mark_event_stream();
        }
    }

    /// Compresses this body with `encoder`.
    pub(crate) fn with_encoder(mut self: Box<Self>, encoder: Encoder) -> Box<Self> {
        let charge = self
            .guards
            .timeouts
            .memory
            .charge(encoder.memory_bytes(self.size_hint().exact()));
        self.encoding = Some(Box::new(Encoding {
            encoder: Some(encoder),
            trailers: None,
            _charge: charge,
        }));
        self
    }

    /// Polls the next frame before compression, and enforces the idle timeout.
    ///
    /// An error takes two steps: `fail` stores it as `Source::Failed`, and a later poll returns it.
    fn poll_source(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseBodyError>>> {
        match &mut self.source {
            Source::Own(full) => Pin::new(full)
                .poll_frame(cx)
                .map_err(|never| match never {}),
            Source::Upstream {
                from,
                idle_timeout,
                may_be_quiet,
                watcher,
                backlog,
            } => {
                let read_limit = ready!(self.guards.poll_read_limit(cx));
                let frame = if let Poll::Ready(frame) = from.poll_frame(cx, read_limit) {
                    frame
                } else {
                    // A pending upstream has no backlog, but a file keeps its buffers.
                    if !matches!(from, UpstreamBody::File(_)) {
                        *backlog = None;
                    }
                    if self.guards.poll_vanished(cx, watcher, from).is_ready() {
                        let error = BodyError::Silent(idle_timeout.elapsed());
                        return self.fail(cx, error.into());
                    }

                    // A download may finish, but a stream would keep its client at the former site.
                    if *may_be_quiet && self.guards.has_standby_upstream() {
                        return self.fail(cx, "the application has moved to another site".into());
                    }
                    ready!(idle_timeout.poll_expired(cx));

                    // For a quiet stream, the timeout only checks whether its upstream is lost.
                    while *may_be_quiet && self.guards.has_live_upstream() {
                        idle_timeout.reset();
                        ready!(idle_timeout.poll_expired(cx));
                    }
                    Guard::SilentUpstream.record(None);
                    Some(Err(BodyError::Silent(idle_timeout.limit()).into()))
                };

                idle_timeout.reset();
                match frame {
                    Some(Err(error)) => return self.fail(cx, error),
                    Some(Ok(ref frame)) => self.guards.record_session_id(frame),
                    None => {}
                }

                from.give_back_at_end();
                from.charge_backlog(backlog, &self.guards);
                Poll::Ready(frame)
            }
            Source::Failed(error) => {
                // hyper discards its buffer on an error, so the earlier data must reach the socket
                // first. With HTTP/2, `fail` requests no flush, so this does not wait.
                ready!(self.guards.timeouts.outbox.poll_flushed());
                Poll::Ready(error.take().map(Err))
            }
        }
    }

    /// Holds an error back. The pause makes the encoder flush, and hyper too, which discards its
    /// buffer on an error.
    #[cold]
    fn fail<T>(&mut self, cx: &Context<'_>, error: ResponseBodyError) -> Poll<T> {
        self.guards.log_error(&error);
        self.source = Source::Failed(Some(error));
        if self.guards.stream.is_none() {
            self.guards.timeouts.outbox.request_flush(cx);
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Polls the source and compresses its data. Flushes when the source is pending, so that the
    /// client never waits for data that has already arrived.
    fn poll_encoded(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseBodyError>>> {
        loop {
            // `finish` removes the encoder with the last data. Only saved trailers can follow.
            let is_over = self
                .encoding
                .as_ref()
                .is_none_or(|encoding| encoding.encoder.is_none());
            if is_over {
                let trailers = self
                    .encoding
                    .as_mut()
                    .and_then(|encoding| encoding.trailers.take());
                return Poll::Ready(trailers.map(Ok));
            }

            let polled = self.poll_source(cx);

            // Both exist, as checked above. They are borrowed only now, after `poll_source`.
            let Some(encoding) = self.encoding.as_mut() else {
                return polled;
            };
            let Some(encoder) = encoding.encoder.as_mut() else {
                return polled;
            };

            let out = match polled {
                // `flush` returns `None` if no output is left. The source has registered the waker.
                Poll::Pending => match encoder.flush()? {
                    Some(out) => out,
                    None => return Poll::Pending,
                },
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => match encoder.write(&data)? {
                        Some(out) => out,
                        None => continue,
                    },
                    // Trailers end the body, but the encoder's remaining output must be sent before
                    // them.
                    Err(trailers) => {
                        encoding.trailers = Some(trailers);
                        encoding.finish()?
                    }
                },
                Poll::Ready(None) => encoding.finish()?,
            };
            return Poll::Ready(Some(Ok(Frame::data(out))));
        }
    }
}

impl Encoding {
    fn finish(&mut self) -> std::io::Result<Bytes> {
        self.encoder
            .take()
            .map_or(Ok(Bytes::new()), Encoder::finish)
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = ResponseBodyError;

    /// Polls the next frame for the client, counts its bytes, and watches for a client that stops
    /// reading.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseBodyError>>> {
        let this = &mut *self;

        // Only HTTP/2 has a `stream`. It polls the body again only after the client has made room.
        // So the stall timeout runs from each frame until the next poll.
        if let Some(stream) = &this.guards.stream {
            stream.stop_stall_timeout();
        }

        let frame = if this.encoding.is_some() {
            this.poll_encoded(cx)
        } else {
            this.poll_source(cx)
        };

        if let Poll::Ready(Some(Ok(frame))) = &frame {
            if let (Some(accounting), Some(data)) = (&mut this.guards.accounting, frame.data_ref())
            {
                accounting.bytes_out += data.len() as u64;
            }
            if let Some(stream) = &this.guards.stream {
                stream.start_stall_timeout();
            } else {
                // With HTTP/1.1, these bytes wait in hyper's buffer. The next flush resets the
                // count, which `poll_read_limit` uses to pause a client that holds much memory.
                let length = frame.data_ref().map_or(0, Bytes::len);
                this.guards
                    .timeouts
                    .unflushed
                    .update(|bytes| bytes + length);
            }
        }

        frame
    }

    fn is_end_stream(&self) -> bool {
        if let Some(encoding) = &self.encoding {
            return encoding.encoder.is_none() && encoding.trailers.is_none();
        }
        match &self.source {
            Source::Own(full) => full.is_end_stream(),
            Source::Upstream { from, .. } => from.is_end_stream(),
            Source::Failed(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        if self.encoding.is_some() {
            return SizeHint::default();
        }
        match &self.source {
            Source::Own(full) => full.size_hint(),
            Source::Upstream { from, .. } => from.size_hint(),
            Source::Failed(_) => SizeHint::default(),
        }
    }
}
