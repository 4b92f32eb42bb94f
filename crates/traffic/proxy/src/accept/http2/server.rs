//! One HTTP/2 connection from a client: accepts its streams.
//!
//! It uses h2 directly. hyper's server cannot send interim responses, and discards queued data when
//! a body fails.
//!
//! It sends no ping. A slow client finds a ping only behind its unread data, so TCP's keep-alive
//! detects a vanished client instead.

use super::flood::{FloodGuard, PREFACE_BYTES, TrafficReport};
use super::response::respond;
use super::stall_timeout::with_stall_timeout;
use super::stream_limit::admit;
use super::{RESETS_MAX, STREAMS_MAX, StreamBuffers};
use crate::accept::client_body::ClientBody;
use crate::accept::client_stream::ClientStream;
use crate::accept::rejections;
use crate::closing::Work;
use crate::http2::paced::{Paced, SMALL_FRAME_BUDGET};
use crate::observe::guards::Guard;
use crate::runtime::context::{Context, Core};
use bytes::Bytes;
use h2::Reason;
use h2::server::{Builder, Connection, Handshake};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll, ready};

/// Receive window of a stream. The protocol's 64 KiB would slow uploads down.
const WINDOW_BYTES: u32 = 1024 * 1024;
/// Receive window of the connection. An upload that its upstream does not read leaves room for the
/// others.
const CONNECTION_WINDOW_BYTES: u32 = 2 * WINDOW_BYTES;
/// Response bytes that a stream may queue.
const SEND_BUFFER_BYTES: usize = 64 * 1024;

type Transport = FloodGuard<Paced<ClientStream>>;

/// A future that serves the connection until it ends.
pub(crate) struct Http2Server {
    core: Rc<Core>,
    context: Rc<Context>,
    state: ServerState,
    /// Events that the transport has seen.
    traffic: Rc<TrafficReport>,
    /// Counts the streams' buffered data towards the client's memory limit.
    buffers: Rc<StreamBuffers>,
    /// Whether a graceful shutdown has been requested and has not begun.
    must_leave: bool,
}

enum ServerState {
    Handshake(Box<Handshake<Transport, Bytes>>),
    Open(Box<Connection<Transport, Bytes>>),
}

impl Http2Server {
    pub(crate) fn new(
        core: Rc<Core>,
        context: Rc<Context>,
        io: ClientStream,
        head_bytes_max: u32,
    ) -> Self {
        let traffic = Rc::<TrafficReport>::default();
        let buffers = StreamBuffers::new(&context.timeouts.memory, head_bytes_max);
        let io = Paced::new(io, PREFACE_BYTES as usize, &buffers.uploads);

        let handshake = Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .max_concurrent_streams(STREAMS_MAX)
            .max_pending_accept_reset_streams(RESETS_MAX)
            .data_frame_budget(SMALL_FRAME_BUDGET)
            .max_header_list_size(head_bytes_max)
            .handshake(FloodGuard::new(io, Rc::clone(&traffic)));

        let state = ServerState::Handshake(Box::new(handshake));
        Self {
            core,
            context,
            state,
            traffic,
            buffers,
            must_leave: false,
        }
    }

    /// Sends GOAWAY at the next poll. Open streams finish.
    pub(crate) fn graceful_shutdown(mut self: Pin<&mut Self>) {
        self.must_leave = true;
    }

    /// Completes the handshake, and starts a task for each new request.
    ///
    /// Ready only once the connection has ended. `poll_accept` also does the I/O of all open
    /// streams, so their tasks depend on this poll.
    fn poll_streams(&mut self, cx: &mut task::Context<'_>) -> Poll<Result<(), h2::Error>> {
        let connection = loop {
            match &mut self.state {
                ServerState::Open(connection) => break connection,
                ServerState::Handshake(handshake) => {
                    let connection = ready!(Pin::new(&mut **handshake).poll(cx))?;
                    self.state = ServerState::Open(Box::new(connection));
                }
            }
        };

        if std::mem::take(&mut self.must_leave) {
            connection.graceful_shutdown();
        }

        while let Some((request, mut reply)) = ready!(connection.poll_accept(cx)).transpose()? {
            // At a full node there may be no permit, and `admit` has then refused the request.
            let Some(permit) = admit(&self.core, &self.context, request.headers(), &mut reply)
            else {
                continue;
            };

            // From here on, the unread part of an upload counts towards the client's memory limit.
            let request = ClientBody::wrap_http2(request, &self.buffers);
            let buffers = Rc::clone(&self.buffers);
            let stream = respond(
                Rc::clone(&self.core),
                Rc::clone(&self.context),
                buffers,
                request,
                reply,
            );

            // The stall timeout ends a stream whose client stops reading the response.
            let stream = with_stall_timeout(stream);
            let client = Some(self.context.client.ip());
            drop(tokio::task::spawn_local(async move {
                // A full node revokes permits to make room for other clients, which ends the
                // stream. `_work` marks this permit as busy, because idle ones are revoked first.
                let _work = permit.begin(Work::Request);
                tokio::select! {
                    biased;
                    has_ended = stream => {
                        if !has_ended {
                            Guard::StalledClient.record(client);
                        }
                    }
                    () = permit.revoked() => Guard::Evicted.record(client),
                }
            }));
        }

        Poll::Ready(Ok(()))
    }
}

impl Future for Http2Server {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<()> {
        let polled = self.poll_streams(cx);
        self.buffers
            .settle(&self.traffic, self.context.timeouts.is_stalled());

        let own_reason = match &polled {
            Poll::Ready(Err(error)) if error.is_library() => error.reason(),
            _ => None,
        };
        if self.traffic.has_flooded.take() || own_reason == Some(Reason::ENHANCE_YOUR_CALM) {
            Guard::Http2Flood.record(Some(self.context.client.ip()));
        }

        // A malformed request ends either its stream or the whole connection.
        let is_malformed = matches!(
            own_reason,
            Some(Reason::PROTOCOL_ERROR | Reason::COMPRESSION_ERROR)
        );
        for _ in 0..self.traffic.rejections.take() + u32::from(is_malformed) {
            rejections::record_http2(&self.core, &self.context);
        }
        polled.map(drop)
    }
}
