//! The subscriptions of one client, which has a server connection of its own for them.
//!
//! A *gap* is a time in which a confirmed subscription may have missed messages. The client's
//! connection is then closed, as at a single Redis, because nothing else tells it of the loss. A
//! silent server causes no gap, because TCP delivers the messages later. A planned change of the
//! primary causes none either, except for notifications of expired keys: see [`hand_over`].
//!
//! The endpoint builds the client's confirmations of subscriptions itself, and drops those of the
//! server. A confirmation waits at its place in the client's outbox, until a `PING` sent after the
//! subscription is answered.

mod hand_over;

pub(crate) use hand_over::ReplicationCheck;

use crate::counts::add;
use crate::frame::{CommandArguments, Protocol, command};
use crate::link::{Link, ServerReply, is_marker_channel, parse};
use crate::outbox::{Flush, Outbox};
use crate::refusals::is_temporary_refusal;
use crate::route::Route;
use crate::server_connection::{PAUSE_MAX, PAUSE_MIN};
use crate::server_connections::ServerConnections;
use crate::subscriptions::{ChannelKind, Subscriptions};
use hand_over::Continuity;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use twinsite_rooms::{DEAD_PEER_TIMEOUT, RedisServer, StoreDownReason};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Unread bytes and undelivered messages at which the server's messages are left unread. Redis then
/// applies its own limit.
const BACKLOG_BYTES_MAX: usize = 8 * 1024 * 1024;
const BACKLOG_MESSAGES_MAX: u64 = 20_000;
const NOT_CONTINUOUS: &str = "the next primary is no exact continuation of the former one";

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
    /// Whether the client relies on a confirmed subscription.
    is_listening: Cell<bool>,
    /// Commands for the server.
    outgoing: RefCell<Vec<u8>>,
    has_outgoing: Notify,
}

struct PendingConfirmation {
    /// Its place in the outbox.
    number: u64,
    /// The client's command.
    message: Vec<u8>,
    reply: Vec<u8>,
    kind: ChannelKind,
    /// The names that were new.
    added: Vec<Box<[u8]>>,
    since: Instant,
}

/// A connection, with the latest route to its server.
struct Connected {
    link: Link,
    server: Arc<RedisServer>,
    to: Route,
}

/// The reply at which the reading of a server ends.
#[derive(Clone, Copy)]
enum Until<'a> {
    Failure,
    /// The confirmation of this channel.
    Subscribed(&'a [u8]),
    /// A message for the subscription of this channel.
    Message(&'a [u8]),
}

impl Until<'_> {
    fn is_reached_by(self, reply: &ServerReply<'_>) -> bool {
        match (self, reply) {
            (Self::Subscribed(wanted), ServerReply::Subscribed(name))
            | (Self::Message(wanted), ServerReply::Message { name, .. }) => wanted == *name,
            _ => false,
        }
    }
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
            is_listening: Cell::new(false),
            outgoing: RefCell::default(),
            has_outgoing: Notify::new(),
        });

        let running = Rc::clone(&state);
        let task = tokio::task::spawn_local(async move {
            tokio::join!(running.stay_connected(), running.release_held_replies());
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
    /// The confirmations of all its names share one place. They have no timeout, because an error
    /// would end Socket.IO's adapter.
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
            message: message.to_vec(),
            reply,
            kind,
            added,
            since: Instant::now(),
        });
        state.send(message);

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
        if !self.is_subscribed() {
            state.is_listening.set(false);
        }
    }
}

/// Returns a `PING` whose reply releases the confirmations before the outbox place `number`.
fn ping(number: u64) -> Vec<u8> {
    command([&b"PING"[..], number.to_string().as_bytes()].into_iter())
}

impl SubscriberState {
    /// Queues commands for `relay` to write.
    fn send(&self, commands: &[u8]) {
        self.outgoing.borrow_mut().extend_from_slice(commands);
        self.has_outgoing.notify_one();
    }

    /// Closes the connection if an overdue confirmation holds back the replies to other commands.
    async fn release_held_replies(&self) {
        loop {
            sleep(POLL_INTERVAL).await;

            let pending = self.pending.borrow();
            let limit = self.servers.options.get().timeout;
            let is_overdue = pending.front().is_some_and(|it| it.since.elapsed() > limit);
            if is_overdue && self.outbox.unanswered_commands() > pending.len() as u64 {
                return self.outbox.abort();
            }
        }
    }

    /// Relays messages until a gap, and then closes the client's connection.
    async fn stay_connected(&self) {
        loop {
            let connected = self.connect().await;
            self.repeat_pending_commands();
            let Err(why) = self.follow_primary(connected).await;

            if self.is_listening.get() {
                tracing::warn!(why, "subscriber disconnected, because it may miss messages");
                add(&self.servers.counters.subscription_gaps, 1);
                return self.outbox.abort();
            }

            // A server that closes each connection at once must not cause a busy loop.
            sleep(PAUSE_MAX).await;
        }
    }

    /// Connects as soon as the route names a server that responds. It needs no permit, because it
    /// changes no data.
    async fn connect(&self) -> Connected {
        let mut route = self.servers.route.clone();
        let mut pause = PAUSE_MIN;
        loop {
            let to = route.borrow_and_update().clone();
            let mut retry = Duration::MAX;
            if let Route::To { server, .. } = to.clone() {
                if let Ok(link) = Link::open(&server, self.response_timeout()).await {
                    return Connected { link, server, to };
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

    fn response_timeout(&self) -> Duration {
        self.servers.options.get().response_timeout
    }

    /// Queues the first commands of a new connection. No subscription is confirmed at this time.
    fn repeat_pending_commands(&self) {
        self.outgoing.take();
        let subscriptions = self.subscriptions.borrow();
        for pending in &*self.pending.borrow() {
            self.send(&pending.message);
            self.send(&ping(pending.number + 1));

            let verb = pending.kind.word("unsubscribe");
            let names = CommandArguments::of(&pending.message).skip(1);
            for ended in names.filter(|name| !subscriptions.contains(pending.kind, name)) {
                self.send(&command([verb.as_bytes(), ended].into_iter()));
            }
        }
    }

    /// Relays from one primary after another. Returns why messages may be missing from now on.
    async fn follow_primary(&self, mut current: Connected) -> Result<Infallible, String> {
        loop {
            let next = self.successor(&current.server, &mut current.to);
            let (server, to) = self.relay_during(&mut current.link, next).await??;

            // Nothing is relayed meanwhile. After a full synchronisation, the former server would
            // send the messages that follow a gap.
            self.check_continuity(&current.server, &to).await?;

            // The former server goes on relaying, so a busy server may take its time.
            let link = Link::open(&server, DEAD_PEER_TIMEOUT);
            let link = self.relay_during(&mut current.link, link).await?;
            let link = link.map_err(|why| why.to_string())?;
            let mut next = Connected { link, server, to };

            let hand_over = self.hand_over(&mut current.link, &mut next.link);
            match timeout(DEAD_PEER_TIMEOUT, hand_over).await {
                Ok(Ok(())) => current = next,
                Ok(Err(why)) => return Err(why.to_string()),
                Err(_) => return Err("the change to the next primary takes too long".to_owned()),
            }
        }
    }

    /// Relays a server's messages until `work` is done. Fails if that connection ends first.
    async fn relay_during<T>(
        &self,
        link: &mut Link,
        work: impl Future<Output = T>,
    ) -> Result<T, String> {
        tokio::select! {
            Err(why) = self.relay(link, Until::Failure) => Err(why.to_string()),
            done = work => Ok(done),
        }
    }

    /// Waits until the route names another server. Fails if there was a primary in between. `last`
    /// follows the routes to the former server.
    async fn successor(
        &self,
        former: &RedisServer,
        last: &mut Route,
    ) -> Result<(Arc<RedisServer>, Route), String> {
        let mut route = self.servers.route.clone();
        loop {
            let to = route.borrow_and_update().clone();
            if let Route::To { server, .. } = to.clone() {
                if to.has_primary_since(last) {
                    return Err(NOT_CONTINUOUS.to_owned());
                }
                if server.to_string() != former.to_string() {
                    return Ok((server, to));
                }
                *last = to;
            }

            if route.changed().await.is_err() {
                std::future::pending::<()>().await; // the process is exiting
            }
        }
    }

    /// Fails if the `former` server may lack messages of the next primary.
    async fn check_continuity(&self, former: &RedisServer, next: &Route) -> Result<(), String> {
        let limit = self.response_timeout();
        let check = &self.servers.replication_check;
        match check.continuity(former, next, limit).await {
            Continuity::None => Err(NOT_CONTINUOUS.to_owned()),
            Continuity::WithoutExpiries if self.subscriptions.borrow().may_get_expiries() => {
                Err("a key may have expired during the change of the primary".to_owned())
            }
            Continuity::WithoutExpiries | Continuity::Complete => Ok(()),
        }
    }

    /// Passes a server's replies to the client. Outside a hand-over, it also sends the client's
    /// commands.
    async fn relay(&self, link: &mut Link, until: Until<'_>) -> Result<(), StoreDownReason> {
        loop {
            let is_reached = self.relay_buffered(link, until);
            self.outbox.flush();
            if is_reached? {
                return Ok(());
            }
            if matches!(until, Until::Failure) {
                link.send(&self.outgoing.take());
            }

            let has_room = self.client_has_room();
            tokio::select! {
                transferred = link.transfer(has_room) => transferred?,
                () = self.has_outgoing.notified() => {}
                () = sleep(POLL_INTERVAL), if !has_room => {}
            }
        }
    }

    /// Whether the client keeps up, so that the server may be read. Each message takes a place in
    /// the outbox, so those that wait behind an earlier reply count as unanswered commands. While a
    /// confirmation is pending, only the server's pong can release those.
    fn client_has_room(&self) -> bool {
        let awaits_pong = !self.pending.borrow().is_empty();
        self.outbox.unwritten_bytes() < BACKLOG_BYTES_MAX
            && (awaits_pong || self.outbox.unanswered_commands() < BACKLOG_MESSAGES_MAX)
    }

    /// Handles the replies that have arrived. Returns whether `until` is reached. The caller must
    /// flush the outbox.
    fn relay_buffered(&self, link: &mut Link, until: Until<'_>) -> Result<bool, StoreDownReason> {
        while let Some(mut reply) = link.buffered_reply()? {
            match parse(&reply) {
                parsed if until.is_reached_by(&parsed) => return Ok(true),
                ServerReply::Message {
                    kind,
                    name,
                    channel,
                } => {
                    let is_marker = is_marker_channel(channel);
                    if !is_marker && self.subscriptions.borrow().contains(kind, name) {
                        // A client of version 3 expects the push type instead of an array.
                        reply[0] = self.protocol.get().push();
                        let place = self.outbox.reserve_places(1);
                        self.outbox.answer(place, &reply, 1, Flush::Later);
                    }
                }
                ServerReply::Pong(number) => self.confirm_before(number),
                // After an error such as `BUSY`, it is unclear which commands have succeeded.
                ServerReply::Error if is_temporary_refusal(&reply) => {
                    return Err(StoreDownReason::Refusing);
                }
                ServerReply::Error => self.reject(&reply)?,
                ServerReply::Subscribed(_) | ServerReply::Other => {}
            }
        }
        Ok(false)
    }

    /// Releases the confirmations before this place of the outbox.
    fn confirm_before(&self, place: u64) {
        let mut pending = self.pending.borrow_mut();
        while let Some(ready) = pending.pop_front_if(|it| it.number < place) {
            self.is_listening
                .set(!self.subscriptions.borrow().is_empty());
            self.outbox
                .answer(ready.number, &ready.reply, 1, Flush::Now);
        }
    }

    /// Passes the server's error to the oldest pending subscription, and removes its new names.
    fn reject(&self, error: &[u8]) -> Result<(), StoreDownReason> {
        let rejected = self.pending.borrow_mut().pop_front();
        let rejected = rejected.ok_or(StoreDownReason::Refusing)?;

        for name in &rejected.added {
            self.subscriptions
                .borrow_mut()
                .remove(rejected.kind, &[name], Protocol::Resp2);
        }
        self.outbox.answer(rejected.number, error, 1, Flush::Now);
        Ok(())
    }
}
