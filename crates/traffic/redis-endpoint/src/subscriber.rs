//! The server connection of one subscribing client. It restores the subscriptions on every new
//! server, and relays messages.
//!
//! The connection always uses protocol version 2, and needs no permit. A former primary that has
//! become a replica still relays messages, so it stays in use until the next server has the
//! subscriptions.
//!
//! The endpoint builds the client's confirmations of subscriptions itself, and drops those of the
//! server. A confirmation waits at its place in the client's outbox, until a `PING` sent after the
//! subscription is answered.

mod overlap;

use crate::frame::{CommandArguments, Protocol, Scanner, command};
use crate::handshake::{HandshakeOptions, handshake};
use crate::outbox::{ANSWER_BYTES_MAX, Flush, Outbox};
use crate::refusals::is_temporary_refusal;
use crate::route::Route;
use crate::server_connection::{PAUSE_MAX, PAUSE_MIN};
use crate::server_connections::ServerConnections;
use crate::subscriptions::{ChannelKind, Subscriptions};
use bytes::{Buf, BytesMut};
use overlap::Overlap;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::{interval, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use twinsite_rooms::{RedisStream, StoreDownReason};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Silence after which the server is pinged.
const PING_AFTER: Duration = Duration::from_secs(1);
/// Unread bytes and undelivered messages at which the server's messages are left unread. Redis then
/// applies its own limit.
const BACKLOG_BYTES_MAX: usize = 8 * 1024 * 1024;
const BACKLOG_MESSAGES_MAX: u64 = 20_000;
const READ_BYTES: usize = 16 * 1024;

/// A client's subscriptions and their connection, which closes on drop.
pub(crate) struct Subscriber {
    state: Rc<SubscriberState>,
    _task: AbortOnDropHandle<()>,
}

struct SubscriberState {
    servers: Rc<ServerConnections>,
    outbox: Rc<Outbox>,
    protocol: Cell<Protocol>,
    subscriptions: RefCell<Subscriptions>,
    /// Confirmations that wait for the server, oldest first.
    pending: RefCell<VecDeque<PendingConfirmation>>,
    /// Commands to send; `None` without a connection.
    outgoing: RefCell<Option<Vec<u8>>>,
    has_outgoing: Notify,
    overlap: Overlap,
}

struct PendingConfirmation {
    /// Its place in the outbox.
    number: u64,
    reply: Vec<u8>,
    kind: ChannelKind,
    /// The names that were new.
    added: Vec<Box<[u8]>>,
    since: Instant,
}

impl Subscriber {
    pub(crate) fn start(
        servers: &Rc<ServerConnections>,
        outbox: &Rc<Outbox>,
        protocol: Protocol,
    ) -> Self {
        let state = Rc::new(SubscriberState {
            servers: Rc::clone(servers),
            outbox: Rc::clone(outbox),
            protocol: Cell::new(protocol),
            subscriptions: RefCell::default(),
            pending: RefCell::default(),
            outgoing: RefCell::default(),
            has_outgoing: Notify::new(),
            overlap: Overlap::default(),
        });

        let running = Rc::clone(&state);
        let task = tokio::task::spawn_local(async move {
            tokio::join!(running.stay_connected(), running.confirm_overdue());
        });
        Self {
            state,
            _task: AbortOnDropHandle::new(task),
        }
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        !self.state.subscriptions.borrow().is_empty()
    }

    pub(crate) fn set_protocol(&self, protocol: Protocol) {
        self.state.protocol.set(protocol);
    }

    /// Whether a confirmation still waits for the server.
    pub(crate) fn has_pending(&self) -> bool {
        !self.state.pending.borrow().is_empty()
    }

    /// Handles a subscribe command. It is confirmed once the server has it, so that no later
    /// message is missed.
    ///
    /// If no server answers within the command timeout, `confirm_overdue` confirms it anyway. The
    /// confirmations of all its names share one place.
    pub(crate) fn subscribe(&self, kind: ChannelKind, message: &[u8]) {
        let state = &self.state;
        let names = CommandArguments::of(message).skip(1).collect::<Vec<_>>();
        let number = state.outbox.reserve_places(1);
        let mut subscriptions = state.subscriptions.borrow_mut();
        if names.is_empty() {
            return state.outbox.answer(
                number,
                b"-ERR wrong number of arguments\r\n",
                1,
                Flush::Now,
            );
        }

        // If the server rejects the command, only these new names are removed again.
        let added = names
            .iter()
            .filter(|name| !subscriptions.contains(kind, name))
            .map(|name| (*name).into())
            .collect();

        // `add` records the names, and builds their confirmations. It refuses beyond a size limit.
        let Some(reply) = subscriptions.add(kind, &names, state.protocol.get()) else {
            return state.outbox.answer(
                number,
                b"-ERR twinsite: too many subscriptions\r\n",
                1,
                Flush::Now,
            );
        };

        state.pending.borrow_mut().push_back(PendingConfirmation {
            number,
            reply,
            kind,
            added,
            since: Instant::now(),
        });
        state.send(message);
        state.overlap.mirror(message);

        // Replies come in order, so this ping's reply proves that the server has the subscription.
        state.send(&ping(number + 1));
    }

    /// Handles an unsubscribe command. It takes effect immediately.
    pub(crate) fn unsubscribe(&self, kind: ChannelKind, message: &[u8]) {
        let state = &self.state;
        let names = CommandArguments::of(message).skip(1).collect::<Vec<_>>();
        let reply = state
            .subscriptions
            .borrow_mut()
            .remove(kind, &names, state.protocol.get());
        state
            .outbox
            .answer(state.outbox.reserve_places(1), &reply, 1, Flush::Now);
        state.send(message);
        state.overlap.mirror(message);
    }
}

/// Returns a `PING` whose reply releases the confirmations before the outbox place `number`.
fn ping(number: u64) -> Vec<u8> {
    command([&b"PING"[..], number.to_string().as_bytes()].into_iter())
}

impl SubscriberState {
    /// Queues commands for `relay` to write. Without a connection they are dropped, because the
    /// next connection restores all subscriptions.
    fn send(&self, commands: &[u8]) {
        if let Some(outgoing) = &mut *self.outgoing.borrow_mut() {
            outgoing.extend_from_slice(commands);
            self.has_outgoing.notify_one();
        }
    }

    fn confirm_while(&self, is_ready: impl Fn(&PendingConfirmation) -> bool) {
        while let Some(ready) = self
            .pending
            .borrow_mut()
            .pop_front_if(|pending| is_ready(pending))
        {
            self.outbox
                .answer(ready.number, &ready.reply, 1, Flush::Now);
        }
    }

    /// Confirms subscriptions that no server has received in time. An error could end the client,
    /// and the next server gets them.
    async fn confirm_overdue(&self) {
        loop {
            sleep(POLL_INTERVAL).await;
            self.confirm_while(|pending| {
                pending.since.elapsed() >= self.servers.options.get().timeout
            });
        }
    }

    /// Relays from one server until its connection fails, or the route's next server is connected.
    async fn stay_connected(&self) {
        let mut next = None;
        loop {
            let (stream, server) = match next.take() {
                Some(connected) => connected,
                None => self.connect(None).await,
            };

            let connected_at = Instant::now();
            tokio::select! {
                why = self.relay(stream) => {
                    tracing::info!(%server, %why, "subscriptions lost their connection");
                }
                connected = self.prepare_successor(&server) => next = connected,
            }
            self.outgoing.take();
            self.overlap.end();

            // A server that closes each connection at once must not cause a busy loop.
            if next.is_none() && connected_at.elapsed() < PAUSE_MAX {
                sleep(PAUSE_MAX).await;
            }
        }
    }

    /// Waits for a server other than `current`, and gives it the subscriptions.
    async fn prepare_successor(&self, current: &str) -> Option<(RedisStream, String)> {
        let (mut stream, server) = self.connect(Some(current)).await;
        let subscriptions = self.subscriptions.borrow().restore();
        self.overlap.run(&mut stream, subscriptions).await.ok()?;
        Some((stream, server))
    }

    /// Connects as soon as the route names a server other than `current`. Returns the connection
    /// and the server's address.
    async fn connect(&self, current: Option<&str>) -> (RedisStream, String) {
        let mut route = self.servers.route.clone();
        let mut pause = PAUSE_MIN;
        loop {
            let to = route.borrow_and_update().clone();
            let mut retry = Duration::MAX;
            if let Route::To { server, .. } = to
                && current != Some(&server.to_string())
            {
                if let Ok(mut stream) = server.connect().await {
                    let handshake = handshake(&mut stream, &server, HandshakeOptions::default());
                    let response_timeout = self.servers.options.get().response_timeout;
                    if let Ok(Ok(_)) = timeout(response_timeout, handshake).await {
                        return (stream, server.to_string());
                    }
                }
                retry = pause;
                pause = (2 * pause).min(PAUSE_MAX);
            }

            tokio::select! {
                Ok(()) = route.changed() => {}
                () = sleep(retry) => {}
            }
        }
    }

    /// Restores the subscriptions, and relays messages until the connection fails.
    ///
    /// Also writes the commands that `send` queues, and pings a silent server. The caller logs the
    /// returned reason, and reconnects.
    async fn relay(&self, mut stream: RedisStream) -> StoreDownReason {
        self.queue_restoring_commands();

        let mut input = BytesMut::new();
        let mut scanner = Scanner::of_answers();
        let mut ticks = interval(POLL_INTERVAL);
        let mut last_read = Instant::now();

        // The first pong sets this flag. An error before it concerns the restoring commands, and
        // must not be taken for the rejection of a pending subscription.
        let mut is_restored = false;

        loop {
            let command_timeout = self.servers.options.get().timeout;
            let commands = self.outgoing.replace(Some(Vec::new())).unwrap_or_default();
            let write = async {
                stream.write_all(&commands).await?;
                stream.flush().await
            };
            if !commands.is_empty() && !matches!(timeout(command_timeout, write).await, Ok(Ok(())))
            {
                return StoreDownReason::Closed;
            }

            // A slow client pauses the reading. The ticks make the loop check again.
            let has_room = self.client_has_room();
            input.reserve(READ_BYTES);
            tokio::select! {
                read = stream.read_buf(&mut input), if has_room => {
                    if !matches!(read, Ok(1..)) {
                        return StoreDownReason::Closed;
                    }
                    last_read = Instant::now();
                    let relayed = self.relay_all(&mut input, &mut scanner, &mut is_restored);
                    self.outbox.flush();
                    if let Err(why) = relayed {
                        return why;
                    }
                }
                () = self.has_outgoing.notified() => {}
                _ = ticks.tick() => match last_read.elapsed() {
                    // The server is not read meanwhile, so its silence means nothing.
                    _ if !has_room => last_read = Instant::now(),
                    // The ping may have left one tick late, and still gets the whole timeout.
                    silence if silence > PING_AFTER + POLL_INTERVAL + command_timeout => {
                        return StoreDownReason::ResponseTimeout;
                    }
                    // This ping only tests the connection. Its number confirms no subscription.
                    silence if silence > PING_AFTER => self.send(&ping(0)),
                    _ => {}
                },
            }
        }
    }

    /// Queues the first commands of a new connection: all subscriptions, and a ping whose reply
    /// confirms those that are pending now.
    fn queue_restoring_commands(&self) {
        let pending_end = self
            .pending
            .borrow()
            .back()
            .map_or(0, |pending| pending.number + 1);
        self.outgoing.replace(Some(
            [self.subscriptions.borrow().restore(), ping(pending_end)].concat(),
        ));
    }

    /// Whether the client keeps up, so that the server may be read. Each message takes a place in
    /// the outbox, so those that wait behind an earlier reply count as unanswered commands.
    fn client_has_room(&self) -> bool {
        self.outbox.unwritten_bytes() < BACKLOG_BYTES_MAX
            && self.outbox.unanswered_commands() < BACKLOG_MESSAGES_MAX
    }

    /// Handles the complete replies in `input`. Messages for ended subscriptions are dropped.
    ///
    /// Each message takes one place. The caller must flush the outbox. A pong sets `is_restored`,
    /// because the server has then answered the restoring commands.
    fn relay_all(
        &self,
        input: &mut BytesMut,
        scanner: &mut Scanner,
        is_restored: &mut bool,
    ) -> Result<(), StoreDownReason> {
        while let Some(length) = scanner.scan(input).map_err(|_| StoreDownReason::Protocol)? {
            let reply = &mut input[..length];
            match parse(reply) {
                ServerReply::Message(kind, name)
                    if !self.overlap.is_duplicate(reply, !*is_restored)
                        && self.subscriptions.borrow().contains(kind, name) =>
                {
                    // The server sends an array, but a client of version 3 expects the push type.
                    // Only the first byte differs.
                    reply[0] = self.protocol.get().push();
                    self.outbox
                        .answer(self.outbox.reserve_places(1), reply, 1, Flush::Later);
                }
                ServerReply::Pong(number) => {
                    *is_restored = true;
                    self.confirm_while(|pending| pending.number < number);
                }
                // An error such as `LOADING` means that a retry may succeed. The failure causes a
                // reconnect, which sends all subscriptions again.
                ServerReply::Error if is_temporary_refusal(reply) => {
                    return Err(StoreDownReason::Refusing);
                }
                ServerReply::Error => self.reject(reply, *is_restored),
                ServerReply::Message(..) | ServerReply::Confirmation => {}
            }
            input.advance(length);
        }

        // The rest is one incomplete reply, which must not grow without limit.
        if input.len() > ANSWER_BYTES_MAX {
            Err(StoreDownReason::Protocol)
        } else {
            Ok(())
        }
    }

    /// Passes the server's error to the oldest pending subscription, and removes its new names.
    /// During a restore the rejected name is unknown, so the error is only logged.
    fn reject(&self, error: &[u8], is_restored: bool) {
        let rejected = if is_restored {
            self.pending.borrow_mut().pop_front()
        } else {
            None
        };
        let Some(rejected) = rejected else {
            return tracing::warn!(error = %error.escape_ascii(), "Redis rejected a subscription");
        };

        for name in &rejected.added {
            self.subscriptions
                .borrow_mut()
                .remove(rejected.kind, &[name], Protocol::Resp2);
        }
        self.outbox.answer(rejected.number, error, 1, Flush::Now);
    }
}

/// A reply on a subscribed connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ServerReply<'a> {
    /// A published message, with the channel or pattern that it matches.
    Message(ChannelKind, &'a [u8]),
    /// The reply to [`ping`].
    Pong(u64),
    Error,
    Confirmation,
}

/// Classifies one complete reply in protocol version 2. A pong without a readable number gets zero,
/// which releases no confirmation.
pub(crate) fn parse(reply: &[u8]) -> ServerReply<'_> {
    let pong = |text: &[u8]| {
        ServerReply::Pong(
            str::from_utf8(text)
                .ok()
                .and_then(|text| text.parse().ok())
                .unwrap_or(0),
        )
    };

    match reply.first() {
        Some(b'-') => ServerReply::Error,
        // Without a subscription, `PING` returns only its argument.
        Some(b'$') => pong(
            CommandArguments::of_values(reply)
                .next()
                .unwrap_or_default(),
        ),
        _ => {
            let mut words = CommandArguments::of(reply);
            match (words.next().unwrap_or_default(), words.next()) {
                (b"message", Some(name)) => ServerReply::Message(ChannelKind::Channel, name),
                (b"pmessage", Some(name)) => ServerReply::Message(ChannelKind::Pattern, name),
                (b"smessage", Some(name)) => ServerReply::Message(ChannelKind::Shard, name),
                (b"pong", Some(number)) => pong(number),
                _ => ServerReply::Confirmation,
            }
        }
    }
}
