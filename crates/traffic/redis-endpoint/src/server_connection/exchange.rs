//! Exchanges commands and replies on one established connection, until the connection must end.
//!
//! A dropped connection leaves the outcome of its sent commands unknown. So the exchange meets
//! every disturbance in the same way: it stops sending, and still reads the outstanding replies.
//! That applies to a change of primary, an expired permit, a silent server, and a refusal.

use super::{POLL_INTERVAL, ServerConnection, ServerDisconnect};
use crate::frame::Scanner;
use crate::outbox::ANSWER_BYTES_MAX;
use crate::refusals::{error_code, is_temporary_refusal};
use crate::request::Request;
use crate::route::{ConnectedRoute, Route, RouteStatus};
use bytes::{Buf, BytesMut};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio::io::AsyncWrite;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::io::poll_read_buf;
use twinsite_model::{BootTime, PrimaryToken};
use twinsite_rooms::{DEAD_PEER_TIMEOUT, RedisStream, StoreDownReason, reset_on_close};

/// Size of one read.
const READ_BYTES: usize = 64 * 1024;

pub(super) struct Exchange<'a> {
    connection: &'a ServerConnection,
    stream: &'a mut RedisStream,
    routes: watch::Receiver<Route>,
    route: ConnectedRoute,
    clock: fn() -> BootTime,
    /// Time since which the server has owed a reply without any progress.
    silent_since: Instant,
    /// Whether the silence has exceeded the response timeout. Further commands then stay unsent, so
    /// that the next server can execute them.
    is_stalled: bool,
    /// Whether the input begins with a refusal, which waits for the replies behind it.
    is_refused: bool,
    /// Whether the input has replies that wait for a renewed permit.
    holds_replies: bool,
    out: BytesMut,
    /// Whether all written data has been flushed.
    is_flushed: bool,
    /// Whether the last write found the socket full.
    was_full: bool,
    input: BytesMut,
    scanner: Scanner,
}

impl<'a> Exchange<'a> {
    /// `to` is the route for which `stream` was opened, and the last route that `routes` has seen.
    pub(super) fn new(
        connection: &'a ServerConnection,
        stream: &'a mut RedisStream,
        to: &Route,
        routes: &watch::Receiver<Route>,
    ) -> Self {
        let clock = connection.options().clock;
        Self {
            connection,
            stream,
            routes: routes.clone(),
            route: ConnectedRoute::new(to, clock()),
            clock,
            silent_since: Instant::now(),
            is_stalled: false,
            is_refused: false,
            holds_replies: false,
            out: BytesMut::new(),
            is_flushed: true,
            was_full: false,
            input: BytesMut::new(),
            scanner: Scanner::of_answers(),
        }
    }

    pub(super) async fn run(mut self) -> ServerDisconnect {
        let mut routes = self.routes.clone();
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            tokio::select! {
                biased;
                Err(end) = poll_fn(|cx| self.poll(cx)) => return end,
                Ok(()) = routes.changed() => {}
                _ = ticks.tick() => {}
            }

            if let Err(end) = self.check_silence() {
                return end;
            }
            self.report_outage();
        }
    }

    /// Completes only with the reason to end the connection.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ServerDisconnect>> {
        self.connection
            .queue
            .borrow_mut()
            .register_waker(cx.waker());
        self.follow_route()?;
        if self.holds_replies {
            self.process_input()?;
        }
        self.write(cx)?;

        ready!(self.read(cx))?;
        self.process_input()?;

        // Yield, so that clients receive their replies and send more while the server is still
        // writing.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Fails if the route has left this server, and no reply is worth waiting for.
    fn follow_route(&mut self) -> Result<(), ServerDisconnect> {
        self.connection.shared.barrier.follow_route();
        if self.routes.has_changed().unwrap_or(false) {
            self.route
                .follow(&self.routes.borrow_and_update(), (self.clock)());
        }

        let queue = self.connection.queue.borrow();
        let is_needed = match self.route.status() {
            RouteStatus::Current => true,
            RouteStatus::Revoked { .. } => queue.is_awaiting(),
            RouteStatus::Replaced { at } => {
                let is_recent =
                    (self.clock)().since(at) < self.connection.options().response_timeout;
                is_recent && queue.is_awaiting() && self.accepts_replies()
            }
        };

        if is_needed && !queue.has_recalled() {
            Ok(())
        } else {
            Err(ServerDisconnect::RouteChanged)
        }
    }

    fn token(&self) -> Option<PrimaryToken> {
        self.route.permit().map(|permit| permit.token)
    }

    /// The reply to a blocked command always counts. Its element has left the list, and would
    /// otherwise be lost. A barrier still holds it until the next primary is known to have that change.
    fn accepts_replies(&self) -> bool {
        self.route.accepts_replies(self.clock) || self.connection.queue.borrow().is_blocked()
    }

    /// Fails if the server has owed a reply for too long.
    fn check_silence(&mut self) -> Result<(), ServerDisconnect> {
        let queue = self.connection.queue.borrow();
        let options = self.connection.options();
        if !queue.is_awaiting() {
            self.is_stalled = false;
            return Ok(());
        }

        // The reply to a blocked command may carry an element, so it gets all the time that TCP
        // needs.
        let allowed = queue
            .blocking_time()
            .map(|time| time.saturating_add(DEAD_PEER_TIMEOUT));
        let silence = self
            .silent_since
            .elapsed()
            .saturating_sub(allowed.unwrap_or_default());
        self.is_stalled = silence > options.response_timeout;

        // A client that would repeat its command after the failure has this connection alone. That
        // client sets its own timeout, as with a direct connection.
        let client = queue.awaited().and_then(Request::client);
        let waits_on = client.is_some_and(|client| client.closes_on_failure());
        if silence < options.timeout || waits_on {
            Ok(())
        } else {
            Err(ServerDisconnect::TimedOut)
        }
    }

    /// Records whether commands can be sent. A blocked connection sends none anyway.
    fn report_outage(&self) {
        if self.is_stalled {
            self.connection
                .record_outage(StoreDownReason::ResponseTimeout.to_string());
        } else if self.route.may_send(self.clock) {
            self.connection.end_outage();
        } else if !self.connection.queue.borrow().is_blocked() {
            self.connection
                .record_outage(self.routes.borrow().unavailable_reason());
        }
    }

    /// Moves unsent requests to the output buffer, if sending is allowed. They count as sent from
    /// now on, even if the write fails.
    fn gather(&mut self) {
        let mut queue = self.connection.queue.borrow_mut();
        let is_paused = self.is_stalled || self.is_refused;
        if is_paused || !queue.has_more() || !self.route.may_send(self.clock) {
            return;
        }

        if !queue.is_awaiting() {
            self.silent_since = Instant::now();
        }
        let shared = &self.connection.shared;
        queue.gather(&mut self.out, &shared.watch_gate, &shared.server_change);
    }

    /// Writes queued commands until none is left, or the socket is full. Both cases give `Ok`.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), ServerDisconnect> {
        loop {
            self.gather();
            if self.out.is_empty() {
                break;
            }

            let Poll::Ready(written) = Pin::new(&mut *self.stream).poll_write(cx, &self.out) else {
                self.was_full = true;
                return Ok(());
            };
            self.out.advance(transferred(written)?);
            self.is_flushed = false;

            // The server has made room, so a large value is moving, however slowly.
            if std::mem::take(&mut self.was_full) {
                self.silent_since = Instant::now();
                self.connection.queue.borrow_mut().progressed_at = Some(self.silent_since);
            }
        }

        // TLS buffers the last record until it is flushed.
        if !self.is_flushed
            && let Poll::Ready(flushed) = Pin::new(&mut *self.stream).poll_flush(cx)
        {
            flushed.map_err(|error| disconnect_by(&error))?;
            self.is_flushed = true;
        }
        Ok(())
    }

    fn read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ServerDisconnect>> {
        // Replies pile up while they wait for a permit, or behind a refusal.
        if self.input.len() > ANSWER_BYTES_MAX {
            return Poll::Ready(Err(ServerDisconnect::Failed(StoreDownReason::Protocol)));
        }
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }

        let read = ready!(poll_read_buf(
            Pin::new(&mut *self.stream),
            cx,
            &mut self.input
        ));
        transferred(read)?;

        self.silent_since = Instant::now();
        if std::mem::take(&mut self.is_stalled) {
            self.report_outage();
        }
        Poll::Ready(Ok(()))
    }

    /// Handles the buffered replies, unless another server may have become primary unnoticed.
    fn process_input(&mut self) -> Result<(), ServerDisconnect> {
        self.holds_replies = !self.accepts_replies();
        if self.holds_replies {
            return Ok(());
        }

        let handled = self.handle_replies();
        self.connection.shared.barrier.release();
        handled
    }

    fn handle_replies(&mut self) -> Result<(), ServerDisconnect> {
        if !self.is_refused {
            self.deliver_replies()?;
        }

        // The retry uses a new connection, because the server's name may lead elsewhere by now.
        if self.is_refused && self.connection.requeue_refused(&self.input, self.token()) {
            return Err(ServerDisconnect::Refused(error_code(&self.input)));
        }
        Ok(())
    }

    /// Delivers the buffered replies, up to the first refusal that must be retried. The replies to
    /// one request are delivered together.
    fn deliver_replies(&mut self) -> Result<(), ServerDisconnect> {
        let connection = self.connection;
        let token = self.token();
        let mut end = 0;
        let mut commands = 0;

        // `end` and `commands` cover the replies that are collected for the awaited request.
        let result = loop {
            let length = match self.scanner.scan(&self.input[end..]) {
                Ok(Some(length)) if length <= ANSWER_BYTES_MAX => length,
                // The reply is incomplete or too large. The size is checked after the loop.
                Ok(_) => break Ok(()),
                Err(_) => break Err(ServerDisconnect::Failed(StoreDownReason::Protocol)),
            };

            let reply = &self.input[end..end + length];
            if is_temporary_refusal(reply) && connection.must_retry(reply) {
                self.is_refused = true;
                break Ok(());
            }

            end += length;
            commands += 1;
            // Without an awaited request the count is zero, and the delivery fails as a protocol
            // error.
            if commands >= connection.awaited_reply_count() {
                connection.deliver_to_awaited_request(&self.input[..end], commands, token)?;
                self.input.advance(end);
                end = 0;
                commands = 0;
            }
        };

        // The replies before an incomplete or a bad reply are valid.
        if commands > 0 {
            connection.deliver_to_awaited_request(&self.input[..end], commands, token)?;
            self.input.advance(end);
        }

        if self.input.len() > ANSWER_BYTES_MAX && !self.is_refused {
            // Fail the command, because a retry would get an equally large reply.
            connection.deliver_to_awaited_request(
                b"-ERR twinsite: the answer is too large\r\n",
                1,
                token,
            )?;
            return Err(ServerDisconnect::Failed(StoreDownReason::Protocol));
        }

        result
    }
}

impl Drop for Exchange<'_> {
    /// Discards the undelivered commands, also when their client has left. A blocked command gets
    /// an ordinary close, which the kernel repeats until the server has it.
    fn drop(&mut self) {
        if !self.connection.is_drained() {
            reset_on_close(self.stream);
        }
    }
}

/// Returns the number of bytes of a read or a write. Zero bytes mean a closed connection.
fn transferred(result: io::Result<usize>) -> Result<usize, ServerDisconnect> {
    match result {
        Ok(0) => Err(ServerDisconnect::Failed(StoreDownReason::Closed)),
        Ok(bytes) => Ok(bytes),
        Err(error) => Err(disconnect_by(&error)),
    }
}

fn disconnect_by(error: &io::Error) -> ServerDisconnect {
    match error.kind() {
        io::ErrorKind::TimedOut
        | io::ErrorKind::HostUnreachable
        | io::ErrorKind::NetworkUnreachable => ServerDisconnect::TimedOut,
        _ => ServerDisconnect::Failed(StoreDownReason::Closed),
    }
}
