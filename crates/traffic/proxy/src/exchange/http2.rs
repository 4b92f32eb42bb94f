//! An HTTP/2 connection to an upstream, which many requests share.
//!
//! It uses h2 directly. hyper's client cannot compact the frames that wait for a slow client, and
//! h2 would close the connection for all its requests when they become too many.

use super::upload::RequestBody;
use crate::http2::paced::{Paced, SMALL_FRAME_BUDGET};
use crate::http2::received::{ReceivedBodies, ReceivedBody};
use crate::http2::sending::send_body;
use bytes::Bytes;
use h2::Reason;
use h2::client::{Builder, ResponseFuture, SendRequest};
use http::{Method, Request, Response, header};
use http_body::Body;
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::Instant;
use twinsite_connector::Stream;

/// Number of requests on one connection before another is opened, unless the server allows fewer.
const STREAMS_MAX: u32 = 100;
/// Receive window of each of these requests. The connection's window is their sum, so that a client
/// that stops reading blocks no response for another.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
/// Bytes of a request body that may wait for the upstream.
const SEND_BUFFER_BYTES: usize = 32 * 1024;
/// How long a connection without requests is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which a new connection looks for the server's settings. h2 does not tell when they
/// arrive.
const SETTINGS_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The connection closes when this handle and all its requests are dropped.
pub(super) struct Http2Connection {
    sender: SendRequest<Bytes>,
    streams: Rc<Streams>,
}

#[derive(Default)]
struct Streams {
    open: Cell<u32>,
    idle_since: Cell<Option<Instant>>,
    responses: Rc<ReceivedBodies>,
}

impl Http2Connection {
    /// Starts the task that does the connection's I/O. Its errors reach the requests themselves.
    pub(super) async fn start(stream: Stream, head_bytes_max: u32) -> Result<Self, h2::Error> {
        let streams = Rc::<Streams>::default();
        let responses = Rc::clone(&streams.responses);
        let (sender, mut connection) = Builder::new()
            .enable_push(false)
            .initial_max_send_streams(0)
            .data_frame_budget(SMALL_FRAME_BUDGET)
            // Late frames of cancelled requests must not close the connection.
            .max_local_error_reset_streams(None)
            .max_header_list_size(head_bytes_max)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(STREAMS_MAX * STREAM_WINDOW_BYTES)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .handshake(Paced::new(stream, 0, &responses))
            .await?;

        spawn_local(poll_fn(move |cx| {
            let polled = Pin::new(&mut connection).poll(cx);
            responses.compact();
            polled.map(drop)
        }));
        Ok(Self { sender, streams })
    }

    /// Completes when the server has told its limit on streams, or has closed the connection.
    pub(super) async fn settings(&self) {
        while self.sender.current_max_send_streams() == 0 && self.is_open() {
            tokio::time::sleep(SETTINGS_POLL_INTERVAL).await;
        }
    }

    /// Whether the connection accepts new requests.
    fn is_open(&self) -> bool {
        let mut no_task = Context::from_waker(Waker::noop());
        let readiness = self.sender.clone().poll_ready(&mut no_task);
        matches!(readiness, Poll::Ready(Ok(())))
    }

    pub(super) fn has_free_stream(&self) -> bool {
        let allowed = self.sender.current_max_send_streams();
        let open = self.streams.open.get();
        open < STREAMS_MAX && (open as usize) < allowed && self.is_open()
    }

    pub(super) fn is_worth_keeping(&self) -> bool {
        let for_long = |since: Instant| since.elapsed() >= IDLE_TIMEOUT;
        let streams = &self.streams;
        let is_idle = streams.open.get() == 0 && streams.idle_since.get().is_some_and(for_long);
        self.is_open() && !is_idle
    }

    pub(super) fn share(&self) -> Http2Sender {
        self.streams.open.update(|open| open + 1);
        Http2Sender {
            sender: self.sender.clone(),
            guard: Rc::new(StreamGuard(Rc::clone(&self.streams))),
        }
    }
}

/// Counts a request on its connection until dropped.
struct StreamGuard(Rc<Streams>);

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.0.open.update(|open| open - 1);
        self.0.idle_since.set(Some(Instant::now()));
    }
}

/// One request's share of a connection.
pub(crate) struct Http2Sender {
    sender: SendRequest<Bytes>,
    guard: Rc<StreamGuard>,
}

impl Http2Sender {
    /// Sends the head, and starts a task that sends the body. Returns the body if the connection
    /// accepts no request.
    pub(super) fn send(
        mut self,
        request: Request<RequestBody>,
    ) -> Result<SentRequest, Box<RequestBody>> {
        let (mut head, mut body) = request.into_parts();
        let expects_body = matches!(head.method, Method::POST | Method::PUT | Method::PATCH);
        if let Some(length) = body.size_hint().exact()
            && (length > 0 || expects_body)
        {
            let entry = head.headers.entry(header::CONTENT_LENGTH);
            entry.or_insert_with(|| length.into());
        }

        let has_body = !body.is_end_stream();
        let head = Request::from_parts(head, ());
        let Ok((response, mut stream)) = self.sender.send_request(head, !has_body) else {
            return Err(Box::new(body));
        };

        let upload = has_body.then(|| {
            let guard = Rc::clone(&self.guard);
            let task = spawn_local(async move {
                if send_body(&mut body, &mut stream, |data| data)
                    .await
                    .is_err()
                {
                    stream.send_reset(Reason::CANCEL);
                }
                drop(guard);
            });
            task.abort_handle()
        });

        let stream = OpenStream {
            guard: self.guard,
            upload,
        };
        Ok(SentRequest { response, stream })
    }
}

/// A request that runs. Dropping it ends its upload too, and h2 then resets the stream.
struct OpenStream {
    guard: Rc<StreamGuard>,
    upload: Option<AbortHandle>,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        if let Some(upload) = &self.upload {
            upload.abort();
        }
    }
}

/// A request that waits for its response.
pub(super) struct SentRequest {
    response: ResponseFuture,
    stream: OpenStream,
}

impl SentRequest {
    pub(super) async fn response(self) -> Result<Response<Http2Body>, h2::Error> {
        let Self { response, stream } = self;
        let (head, received) = response.await?.into_parts();

        let body = stream.guard.0.responses.add(received, &head.headers);
        Ok(Response::from_parts(head, Http2Body { body, stream }))
    }
}

/// The body of a response.
pub(crate) struct Http2Body {
    pub(crate) body: ReceivedBody,
    stream: OpenStream,
}

impl Drop for Http2Body {
    fn drop(&mut self) {
        // An upstream that has responded early may still read the rest of the request.
        if self.body.is_end_stream() {
            self.stream.upload = None;
        }
    }
}
