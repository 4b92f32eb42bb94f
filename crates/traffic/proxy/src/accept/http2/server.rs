//! One HTTP/2 connection from a client: accepts streams, and pings a silent client.
//!
//! It uses h2 directly. hyper's server cannot send interim responses, and discards queued data when
//! a body fails.

use super::flood::{FloodGuard, TrafficReport};
use super::keep_alive::{KeepAlive, KeepAliveAction};
use super::response::respond;
use super::stall_timeout::with_stall_timeout;
use super::stream_limit::admit;
use super::{RESETS_MAX, STREAMS_MAX, StreamBuffers};
use crate::accept::client_body::ClientBody;
use crate::accept::client_stream::ClientStream;
use crate::accept::rejections;
use crate::closing::Work;
use crate::runtime::context::{Context, Core};
use bytes::Bytes;
use h2::server::{Builder, Connection, Handshake};
use h2::{Ping, PingPong, Reason};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll, ready};

/// Receive window of a stream and of the connection. The protocol's 64 KiB would slow uploads down.
const WINDOW_BYTES: u32 = 1024 * 1024;
/// Response bytes that a stream may queue.
const SEND_BUFFER_BYTES: usize = 64 * 1024;

type Transport = FloodGuard<ClientStream>;

/// A future that serves the connection until it ends.
pub(crate) struct Http2Server {
    core: Rc<Core>,
    context: Rc<Context>,
    state: ServerState,
    /// Events that the transport has seen. `has_read` shows that the client has sent a byte.
    traffic: Rc<TrafficReport>,
    /// Counts the streams' buffered data towards the client's memory limit.
    buffers: Rc<StreamBuffers>,
    /// Whether a graceful shutdown has been requested and has not begun.
    must_leave: bool,
    keep_alive: KeepAlive,
}

enum ServerState {
    Handshake(Box<Handshake<Transport, Bytes>>),
    Open(Box<Connection<Transport, Bytes>>, Option<PingPong>),
}

impl Http2Server {
    pub(crate) fn new(
        core: Rc<Core>,
        context: Rc<Context>,
        io: ClientStream,
        head_bytes_max: u32,
    ) -> Self {
        let traffic = Rc::<TrafficReport>::default();
        let handshake = Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .max_concurrent_streams(STREAMS_MAX)
            .max_pending_accept_reset_streams(RESETS_MAX)
            .max_header_list_size(head_bytes_max)
            .handshake(FloodGuard::new(io, Rc::clone(&traffic)));

        let state = ServerState::Handshake(Box::new(handshake));
        let buffers = StreamBuffers::new(&context.timeouts.memory, head_bytes_max);
        Self {
            core,
            context,
            state,
            traffic,
            buffers,
            must_leave: false,
            keep_alive: KeepAlive::new(),
        }
    }

    /// Sends GOAWAY at the next poll. Open streams finish.
    pub(crate) fn graceful_shutdown(mut self: Pin<&mut Self>) {
        self.must_leave = true;
    }

    /// Completes the handshake, sends due pings, and starts a task for each new request.
    ///
    /// Ready only once the connection has ended. `poll_accept` also does the I/O of all open
    /// streams, so their tasks depend on this poll.
    fn poll_streams(&mut self, cx: &mut task::Context<'_>) -> Poll<Result<(), h2::Error>> {
        let (connection, pings) = loop {
            match &mut self.state {
                ServerState::Open(connection, pings) => break (connection, pings),
                ServerState::Handshake(handshake) => {
                    let mut connection = ready!(Pin::new(&mut **handshake).poll(cx))?;
                    let pings = connection.ping_pong();
                    self.state = ServerState::Open(Box::new(connection), pings);
                }
            }
        };

        if std::mem::take(&mut self.must_leave) {
            connection.graceful_shutdown();
        }

        while let Poll::Ready(action) = self.keep_alive.poll(cx, &self.traffic.has_read) {
            match (action, &mut *pings) {
                (KeepAliveAction::Ping, Some(pings)) => {
                    // h2 sends a ping only after the previous pong has been collected.
                    drop(pings.poll_pong(cx));
                    drop(pings.send_ping(Ping::opaque()));
                }
                // Not reached: h2 returns the ping handle at the first call of `ping_pong`.
                (KeepAliveAction::Ping, None) => {}
                // The client has stayed silent after a ping.
                (KeepAliveAction::Close, _) => connection.abrupt_shutdown(Reason::NO_ERROR),
            }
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
            drop(tokio::task::spawn_local(async move {
                // A full node revokes permits to make room for other clients, which ends the
                // stream. `_work` marks this permit as busy, because idle ones are revoked first.
                let _work = permit.begin(Work::Request);
                tokio::select! {
                    biased;
                    () = stream => {}
                    () = permit.revoked() => {}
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

        // A malformed request ends either its stream or the whole connection.
        let is_malformed = match &polled {
            Poll::Ready(Err(error)) if error.is_library() => matches!(
                error.reason(),
                Some(Reason::PROTOCOL_ERROR | Reason::COMPRESSION_ERROR)
            ),
            _ => false,
        };
        for _ in 0..self.traffic.rejections.take() + u32::from(is_malformed) {
            rejections::record_http2(&self.core, &self.context);
        }
        polled.map(drop)
    }
}
