//! The connection to the server: one per database and protocol, shared by all clients. That costs
//! the server less than one connection per client, and clients do not notice when it is lost.
//!
//! In an outage, no command can be sent. Commands wait in the queue meanwhile, or get stale replies
//! from an optional cache of earlier values.

mod exchange;
mod queue;
mod server_change;

use crate::barrier::{Barrier, Origin};
use crate::blocking::BlockingCommand;
use crate::counts::{CommandCounters, RedisEndpointStats, add};
use crate::frame::Protocol;
use crate::handshake::{ClientIdentity, Greeting, HandshakeOptions, handshake};
use crate::options::RedisEndpointOptions;
use crate::refusals::RefusalHistory;
use crate::request::{Request, UNKNOWN_OUTCOME};
use crate::route::Route;
use crate::scripts::Scripts;
use crate::stale_cache::StaleCache;
use crate::watch::WatchGate;
use exchange::Exchange;
use queue::Queue;
use server_change::ServerChange;
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use twinsite_model::PrimaryToken;
use twinsite_rooms::{RedisServer, RedisStream, StoreDownReason, reset_on_close};

/// Initial and maximum pause between connection attempts.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(5);
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time without a server before stale replies are served. A planned change of primary takes less.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// The stale cache of one database, if stale replies are enabled. All its connections share it.
pub(crate) type SharedCache = Rc<RefCell<Option<StaleCache>>>;

/// The state that all server connections of an endpoint share.
pub(crate) struct SharedState {
    pub(crate) barrier: Rc<Barrier>,
    pub(crate) watch_gate: WatchGate,
    server_change: ServerChange,
}

impl SharedState {
    pub(crate) fn new(barrier: Barrier) -> Self {
        Self {
            barrier: Rc::new(barrier),
            watch_gate: WatchGate::default(),
            server_change: ServerChange::default(),
        }
    }
}

/// Why a connection is no longer usable.
enum ServerDisconnect {
    Failed(StoreDownReason),
    /// The server has owed a reply for too long, or its host is gone.
    TimedOut,
    /// The server temporarily refuses commands.
    Refused(String),
    /// The route names no usable server.
    Nowhere(String),
    /// The server is no longer the primary.
    RouteChanged,
}

impl ServerDisconnect {
    fn text(&self) -> String {
        match self {
            Self::Failed(why) => why.to_string(),
            Self::Refused(code) => format!("it responds with {code}"),
            Self::Nowhere(why) => why.clone(),
            Self::TimedOut => StoreDownReason::ResponseTimeout.to_string(),
            Self::RouteChanged => "the primary server is being chosen".to_owned(),
        }
    }
}

/// A connection that ended with unanswered commands. Its server may still execute them.
struct AbandonedConnection {
    /// The server's address.
    server: String,
    identity: Option<ClientIdentity>,
    /// Whether the server has refused a connection since, which shows that its process has ended.
    has_server_ended: bool,
}

/// The server connection and command queue of one database.
pub(crate) struct ServerConnection {
    this: Weak<Self>,
    database: u8,
    protocol: Protocol,
    options: Cell<RedisEndpointOptions>,
    queue: RefCell<Queue>,
    /// Start and cause of the current outage.
    outage: RefCell<Option<(Instant, String)>>,
    refusals: RefCell<RefusalHistory>,
    /// Numbers of commands by outcome, for statistics. All connections share them.
    counters: Rc<CommandCounters>,
    /// The clients' Lua scripts, and whether the server has them. All connections share them.
    scripts: Rc<Scripts>,
    shared: Rc<SharedState>,
    cache: SharedCache,
    /// Number of lost connections and failed attempts.
    disconnects: Cell<u64>,
}

impl ServerConnection {
    /// Starts the tasks that connect and reconnect, and returns at once. Requests may be submitted
    /// before a server is connected.
    ///
    /// Cancelling `stop` ends the tasks, and leaves the queued requests unanswered.
    pub(crate) fn start(
        (database, protocol): (u8, Protocol),
        cache: SharedCache,
        stop: &CancellationToken,
        options: RedisEndpointOptions,
        (counters, scripts, shared): (&Rc<CommandCounters>, &Rc<Scripts>, &Rc<SharedState>),
        route: watch::Receiver<Route>,
    ) -> Rc<Self> {
        let connection = Rc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            database,
            protocol,
            options: Cell::new(options),
            queue: RefCell::default(),
            // The time until the first connection counts as an outage too.
            outage: RefCell::new(Some((
                Instant::now(),
                StoreDownReason::Starting.to_string(),
            ))),
            refusals: RefCell::default(),
            counters: Rc::clone(counters),
            scripts: Rc::clone(scripts),
            shared: Rc::clone(shared),
            cache,
            disconnects: Cell::new(0),
        });

        // Stale replies and timeouts have a task of their own, because they must go on while `run`
        // waits for a server.
        let tasks = [
            tokio::task::spawn_local(Rc::clone(&connection).run(route)),
            tokio::task::spawn_local(Rc::clone(&connection).end_long_waits()),
        ];
        let stopped = stop.clone().cancelled_owned();
        tokio::task::spawn_local(async move {
            stopped.await;
            tasks.iter().for_each(tokio::task::JoinHandle::abort);
        });
        connection
    }

    pub(crate) fn configure(&self, options: RedisEndpointOptions) {
        self.options.set(options);
    }

    fn options(&self) -> RedisEndpointOptions {
        self.options.get()
    }

    /// Whether no command can be sent now.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.outage.borrow().is_some()
    }

    /// Lets a new connection begin in the state of `other`, and not in an outage of its own.
    pub(crate) fn inherit_outage(&self, other: &Self) {
        self.outage.replace(other.outage.borrow().clone());
    }

    /// Whether the server owes no reply, except to a blocked command.
    pub(crate) fn is_drained(&self) -> bool {
        let queue = self.queue.borrow();
        !queue.is_awaiting() || queue.is_blocked()
    }

    /// Whether a client has begun a watch that it could still finish at this server.
    pub(crate) fn has_open_watch(&self) -> bool {
        self.queue.borrow().has_watch() && !self.is_unavailable()
    }

    /// Adds this connection's gauges to `counts`.
    pub(crate) fn count(&self, counts: &mut RedisEndpointStats) {
        let queue = self.queue.borrow();
        counts.waiting += queue.len() as u64;
        counts.waiting_bytes += queue.bytes() as u64;
        let outage = self
            .outage
            .borrow()
            .as_ref()
            .map_or(Duration::ZERO, |(since, _)| since.elapsed());
        counts.away_ms = counts
            .away_ms
            .max(u64::try_from(outage.as_millis()).unwrap_or(u64::MAX));
    }

    fn fail_unanswered(&self, request: Request, why: &str) {
        add(&self.counters.unanswered, request.commands);
        request.fail(&no_answer(why));
    }

    /// Whether the outage has lasted long enough to serve stale replies.
    fn should_serve_stale(&self) -> bool {
        let after = STALE_AFTER.min(self.options.get().timeout / 2);
        self.outage
            .borrow()
            .as_ref()
            .is_some_and(|(since, _)| since.elapsed() >= after)
    }

    /// Removes the keys that these commands name from the stale cache.
    pub(crate) fn forget_cached(&self, commands: &[u8]) {
        if let Some(cache) = &mut *self.cache.borrow_mut() {
            cache.forget_all(commands);
        }
    }

    /// Whether the stale cache is enabled. It inspects each command, which rules out batching.
    pub(crate) fn has_stale_cache(&self) -> bool {
        self.options.get().serve_stale.is_some()
    }

    /// Queues a request. Its reply or error goes to the client's outbox.
    ///
    /// During an outage, the request may get a stale reply at once. Otherwise it fails at once if
    /// the outage has outlasted the command timeout, or if the queue is full.
    pub(crate) fn submit(&self, request: Request) {
        // The cache forgets the keys that this request may change. A deleted login session is thus
        // not served, even if the deletion never reaches the server. The value of a single `SET`
        // enters the cache only when the server has confirmed it. `forget_all` forgets only the
        // keys that a batch or a transaction names.
        if let Some(cache) = &mut *self.cache.borrow_mut() {
            if request.is_single() {
                cache.sent(&request.message);
            } else {
                cache.forget_all(&request.message);
            }

            if self.should_serve_stale()
                && request.is_single()
                && let Some(answer) = cache.lookup(&request.message)
            {
                add(&self.counters.stale, 1);
                return request.answer(&answer);
            }
        }

        if let Some((since, why)) = &*self.outage.borrow()
            && since.elapsed() >= self.options.get().timeout
        {
            // Fail fast, because earlier commands have already timed out in this outage.
            return self.fail_unanswered(request, why);
        }

        let bytes_max = self.options.get().waiting_bytes_max;
        let bytes_max = bytes_max.saturating_sub(self.shared.barrier.held_bytes());
        let pushed = self.queue.borrow_mut().push(request, bytes_max);
        if let Err(request) = pushed {
            self.fail_unanswered(request, "too many commands are waiting");
        }
    }

    /// Sends a write again, before all other commands. The primary that has answered it is lost.
    pub(crate) fn repeat(&self, write: Request) {
        add(&self.counters.repeated, write.commands);
        self.queue.borrow_mut().recall(write);
    }

    /// Serves stale replies to the waiting commands, and fails the commands that have timed out.
    async fn end_long_waits(self: Rc<Self>) {
        loop {
            let timeout = self.options.get().timeout;
            let oldest = self.queue.borrow().oldest_unsent();
            let waited = oldest.map_or(Duration::ZERO, |received_at| received_at.elapsed());
            sleep(timeout.saturating_sub(waited).min(POLL_INTERVAL)).await;

            let mut queue = self.queue.borrow_mut();
            if self.should_serve_stale()
                && let Some(cache) = &*self.cache.borrow()
            {
                let answered = queue.answer_early(|message| cache.lookup(message));
                add(&self.counters.stale, answered);
            }

            for request in queue.take_expired(timeout) {
                match &*self.outage.borrow() {
                    Some((_, why)) => self.fail_unanswered(request, why),
                    None => self.fail_unanswered(request, &ServerDisconnect::TimedOut.text()),
                }
            }
        }
    }

    /// Connects and serves the connection, and reconnects whenever it is lost.
    async fn run(self: Rc<Self>, mut route: watch::Receiver<Route>) {
        let mut pause = PAUSE_MIN;
        let mut abandoned = None;
        loop {
            let to = route.borrow_and_update().clone();
            let now = (self.options.get().clock)();
            let Some(server) = to.usable_server(now) else {
                self.handle_disconnect(&ServerDisconnect::Nowhere(to.unavailable_reason()));
                if route.changed().await.is_err() {
                    return; // the route's sender is gone, so the process is exiting
                }
                pause = PAUSE_MIN;
                continue;
            };

            let prepared = async {
                let connected = self.reconnect(server, to.needs_primary(), &mut abandoned);
                let (mut stream, identity) = connected.await.map_err(ServerDisconnect::Failed)?;
                self.provide_scripts(&mut stream, &to, route.clone())
                    .await?;
                Ok((stream, identity))
            };

            let lost = match prepared.await {
                Ok((mut stream, identity)) => {
                    if let Some((since, _)) = self.outage.take() {
                        let after = since.elapsed();
                        tracing::info!(database = self.database, %to, ?after, "Redis connected");
                    }
                    let begun = Instant::now();
                    let lost = Exchange::new(&self, &mut stream, &to, &route).run().await;

                    if self.queue.borrow().is_awaiting() {
                        reset_on_close(&stream);
                        abandoned = Some(AbandonedConnection {
                            server: server.to_string(),
                            identity,
                            has_server_ended: false,
                        });
                    }

                    // Only a connection that has lasted resets the back-off. A server that accepts
                    // and then refuses immediately must not be retried at full speed.
                    if begun.elapsed() > PAUSE_MAX {
                        pause = PAUSE_MIN;
                    }
                    lost
                }
                Err(why) => why,
            };

            self.handle_disconnect(&lost);

            // The pause varies by a quarter in either direction, which spreads the retries of
            // different connections. A changed route ends the pause early.
            let jitter = 0.75 + fastrand::f64() / 2.0;
            let waited = sleep(pause.mul_f64(jitter));
            tokio::select! {
                biased;
                () = route_changed(&mut route, &to) => pause = PAUSE_MIN,
                () = waited => pause = (2 * pause).min(PAUSE_MAX),
            }
        }
    }

    /// Opens a connection, and ends the `abandoned` connection at the server. If the server does
    /// not allow that, the writes of the abandoned connection fail instead of being repeated.
    async fn reconnect(
        &self,
        server: &RedisServer,
        must_be_primary: bool,
        abandoned: &mut Option<AbandonedConnection>,
    ) -> Result<(RedisStream, Option<ClientIdentity>), StoreDownReason> {
        // Another address may lead to the same server, so every server gets the request.
        let kill = abandoned
            .as_ref()
            .and_then(|former| former.identity.as_ref());
        let connected = self.connect(server, must_be_primary, kill).await;

        if let Some(former) = abandoned
            && former.server == server.to_string()
            && !former.has_server_ended
        {
            match &connected {
                Ok((_, greeting)) if !greeting.has_killed => self.fail_repeated_writes(),
                Err(StoreDownReason::Refused) => former.has_server_ended = true,
                _ => {}
            }
        }

        let (stream, greeting) = connected?;
        *abandoned = None;

        self.queue.borrow_mut().server = greeting.process;
        self.shared
            .server_change
            .record_connection(greeting.process);
        Ok((stream, greeting.identity))
    }

    fn fail_repeated_writes(&self) {
        let why =
            "the lost connection cannot be closed at the server; allow CLIENT INFO and CLIENT KILL";
        tracing::warn!(why, "writes are not repeated");

        let is_repeated_write = |request: &Request| request.may_have_run && request.writes();
        let writes = self.queue.borrow_mut().take_unsent(is_repeated_write);
        for request in writes {
            self.fail_unanswered(request, why);
        }
    }

    /// Opens a connection to a server, and completes the handshake.
    async fn connect(
        &self,
        server: &RedisServer,
        must_be_primary: bool,
        kill: Option<&ClientIdentity>,
    ) -> Result<(RedisStream, Greeting), StoreDownReason> {
        let mut stream = server.connect().await?;

        let options = HandshakeOptions {
            database: self.database,
            protocol: self.protocol,
            must_be_primary,
            kill,
        };
        let handshake = handshake(&mut stream, server, options);
        let greeting = timeout(self.options.get().response_timeout, handshake)
            .await
            .map_err(|_| StoreDownReason::ResponseTimeout)??;
        Ok((stream, greeting))
    }

    /// Returns when the server has the clients' Lua scripts. A change of the route ends the wait.
    async fn provide_scripts(
        &self,
        stream: &mut RedisStream,
        to: &Route,
        mut route: watch::Receiver<Route>,
    ) -> Result<(), ServerDisconnect> {
        // After any disconnect, the server may be a new one. So only this connection's first
        // attempt can rely on another connection having found them.
        if self.scripts.are_loaded.get() && self.disconnects.get() == 0 {
            return Ok(());
        }

        tokio::select! {
            provided = self.scripts.provide(stream) => provided.map_err(ServerDisconnect::Failed)?,
            () = route_changed(&mut route, to) => return Err(ServerDisconnect::RouteChanged),
        }
        self.scripts.are_loaded.set(true);
        Ok(())
    }

    /// Records the outage, and requeues the sent commands. Those that must not be repeated fail.
    fn handle_disconnect(&self, lost: &ServerDisconnect) {
        let text = lost.text();
        add(&self.disconnects, 1);

        // The next server may lack the clients' scripts, so they must be loaded again.
        self.scripts.record_loss();

        // After a timeout, the commands have had their time. A blocked command has its own limit.
        let has_timed_out = matches!(lost, ServerDisconnect::TimedOut);
        let may_repeat = |request: &Request| {
            let has_time = !has_timed_out || request.as_blocking().is_some();
            has_time && !request.once
        };

        let mut queue = self.queue.borrow_mut();
        let mut repeated = queue.in_flight();
        queue.restart_timeouts_if_blocked();
        for request in queue.requeue_after_disconnect(may_repeat) {
            repeated -= request.commands;
            if request.once {
                add(&self.counters.unknown, request.commands);
                request.fail(UNKNOWN_OUTCOME);
            } else {
                self.fail_unanswered(request, &text);
            }
        }

        add(&self.counters.repeated, repeated);
        self.record_outage(text);
    }

    /// Begins an outage, or updates the cause of the running one. Only a new cause is logged.
    fn record_outage(&self, text: String) {
        let mut outage = self.outage.borrow_mut();
        if outage.as_ref().is_none_or(|(_, why)| *why != text) {
            tracing::warn!(
                database = self.database,
                why = %text,
                "Redis unavailable; commands wait"
            );
        }
        let since = outage
            .as_ref()
            .map_or_else(Instant::now, |(since, _)| *since);
        *outage = Some((since, text));
    }

    /// Ends an outage that the connection has outlasted.
    fn end_outage(&self) {
        if let Some((since, _)) = self.outage.take() {
            tracing::info!(database = self.database, after = ?since.elapsed(), "Redis available");
        }
    }

    /// Whether the awaited command must be retried after this temporary refusal.
    fn must_retry(&self, refusal: &[u8]) -> bool {
        let queue = self.queue.borrow();
        let blocking = queue.awaited().and_then(Request::as_blocking);
        if blocking.is_some_and(BlockingCommand::awaits_lookup) {
            return false; // the command's own reply follows
        }

        let timeout = self.options.get().timeout;
        self.refusals
            .borrow_mut()
            .must_retry(refusal, Instant::now(), timeout)
    }

    /// Settles all sent requests after a refusal. Returns false while `replies` lacks some of their
    /// replies. `token` is that of the server.
    fn requeue_refused(&self, replies: &[u8], token: Option<PrimaryToken>) -> bool {
        let mut queue = self.queue.borrow_mut();
        let mut repeated = queue.in_flight();
        queue.restart_timeouts_if_blocked();
        let Some(finished) = queue.requeue_refused(replies) else {
            return false;
        };

        for (mut request, outcome) in finished {
            repeated -= request.commands;
            self.forget_cached(&request.message);

            let replies = request.visible_replies(&outcome);
            if self.must_hold(&request) {
                self.hold(request, &replies, token, &queue);
            } else {
                add(&self.counters.answered, request.commands);
                request.finish(&replies);
            }
        }
        add(&self.counters.repeated, repeated);
        true
    }

    /// Returns the number of outstanding replies for the next batch.
    #[inline]
    fn awaited_reply_count(&self) -> usize {
        self.queue
            .borrow()
            .awaited()
            .map_or(0, |request| request.commands)
    }

    #[inline]
    fn must_hold(&self, request: &Request) -> bool {
        request.may_write && request.client().is_some() && self.shared.barrier.is_active()
    }

    fn hold(&self, write: Request, replies: &[u8], token: Option<PrimaryToken>, queue: &Queue) {
        let process = queue.server;
        let origin = Origin { token, process };
        let barrier = &self.shared.barrier;
        barrier.hold(write, replies, origin, Weak::clone(&self.this));
    }

    /// Delivers the replies to commands of one batch, or leaves that to the barrier. `token` is that of
    /// the server.
    fn deliver_to_awaited_request(
        &self,
        answers: &[u8],
        commands: usize,
        token: Option<PrimaryToken>,
    ) -> Result<(), ServerDisconnect> {
        let mut queue = self.queue.borrow_mut();
        queue.restart_timeouts_if_blocked();
        let request = queue
            .awaited()
            .ok_or(ServerDisconnect::Failed(StoreDownReason::Protocol))?;
        match &mut *self.cache.borrow_mut() {
            Some(cache) if request.is_single() => cache.answered(&request.message, answers),
            // A read that was sent before a transaction may have filled the cache again.
            Some(cache) if answers != b"+QUEUED\r\n" => cache.forget_all(&request.message),
            Some(_) | None => {}
        }

        if !self.must_hold(request) {
            queue.answered(answers, commands);
            add(&self.counters.answered, commands);
        } else if let Some(write) = queue.take_answered(answers, commands) {
            self.hold(write, answers, token, &queue);
        }
        Ok(())
    }
}

/// Completes when the route changes. A renewed permit is not a change.
async fn route_changed(route: &mut watch::Receiver<Route>, to: &Route) {
    while route.changed().await.is_ok() {
        if !route.borrow_and_update().is_same_target(to) {
            return;
        }
    }
    std::future::pending::<()>().await; // the route's sender is gone, so the process is exiting
}

/// Returns the error reply for a command that no server answered. A retry may succeed.
pub(crate) fn no_answer(why: &str) -> Vec<u8> {
    format!("-TRYAGAIN twinsite: no answer from Redis: {why}\r\n").into_bytes()
}
