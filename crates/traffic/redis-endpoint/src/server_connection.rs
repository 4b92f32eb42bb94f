//! The connection to the server: one per database and protocol, shared by all clients. That costs
//! the server less than one connection per client, and clients do not notice when it is lost.
//!
//! The [`Route`] names the current server. If the cluster chooses the primary, the route has a
//! *permit*: the right to use that server until an expiry time, after which another may be primary.
//! An *outage* is the time without a connection. Commands wait in the queue meanwhile, or get
//! *stale* replies from an optional cache of earlier values.
//!
//! A *request* is one client's single command, batch of commands, or transaction. Redis replies in
//! order, so each reply belongs to the oldest sent request, the *awaited* one. A client's *outbox*
//! writes the replies to that client. The *protocol* is RESP2 or RESP3.

use crate::counts::{CommandCounters, RedisEndpointStats, add};
use crate::frame::{Protocol, Scanner};
use crate::handshake::handshake;
use crate::options::RedisEndpointOptions;
use crate::outbox::ANSWER_BYTES_MAX;
use crate::queue::{Queue, Request};
use crate::route::Route;
use crate::scripts::Scripts;
use crate::stale_cache::StaleCache;
use bytes::{Buf, BytesMut};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::AsyncWrite;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::io::poll_read_buf;
use tokio_util::sync::CancellationToken;
use twinsite_rooms::{RedisStream, StoreDownReason};

/// Initial and maximum pause between connection attempts.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(5);
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(250);
/// Polling interval for timeouts.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Size of one read.
const READ_BYTES: usize = 64 * 1024;
/// Time without a server before stale replies are served. A planned change of primary takes less.
const STALE_AFTER: Duration = Duration::from_secs(2);
/// Period for which the server's refusals are passed to clients, once one has lasted three quarters
/// of the command timeout.
const PASS_REFUSALS_PERIOD: Duration = Duration::from_secs(30);
/// Error replies that mean: try again later, or on another server.
const TEMPORARY_REFUSALS: [&[u8]; 8] = [
    b"-READONLY",
    b"-LOADING",
    b"-MASTERDOWN",
    b"-NOREPLICAS",
    b"-CLUSTERDOWN",
    b"-TRYAGAIN",
    b"-BUSY ",
    b"-NOAUTH",
];

/// Whether a reply is one of [`TEMPORARY_REFUSALS`], directly or as the reason for a discarded
/// transaction.
pub(crate) fn is_temporary_refusal(reply: &[u8]) -> bool {
    let error = reply
        .strip_prefix(b"-EXECABORT Transaction discarded because of: ")
        .or_else(|| reply.strip_prefix(b"-"));
    error.is_some_and(|error| {
        TEMPORARY_REFUSALS
            .iter()
            .any(|word| error.starts_with(&word[1..]))
    })
}

/// The stale cache of one database, if stale replies are enabled. All its connections share it.
pub(crate) type SharedCache = Rc<RefCell<Option<StaleCache>>>;

/// Why a connection is no longer usable.
enum ServerDisconnect {
    Failed(StoreDownReason),
    /// The server temporarily refuses commands.
    Refused(String),
    /// The route names no usable server.
    Nowhere(String),
    /// The permit has expired, or another server has become primary.
    Permit,
}

impl ServerDisconnect {
    fn text(&self) -> String {
        match self {
            Self::Failed(why) => why.to_string(),
            Self::Refused(code) => format!("it responds with {code}"),
            Self::Nowhere(why) => why.clone(),
            Self::Permit => "the primary server is being chosen".to_owned(),
        }
    }
}

/// The server connection and command queue of one database.
pub(crate) struct ServerConnection {
    database: u8,
    protocol: Protocol,
    /// `timeout` is the command timeout, which limits a command's whole wait. `response_timeout`
    /// limits the silence of a server that owes a reply.
    options: Cell<RedisEndpointOptions>,
    queue: RefCell<Queue>,
    /// Notified when a timeout begins, and no other runs.
    timeout_started: Notify,
    /// Start and cause of the current outage.
    outage: RefCell<Option<(Instant, String)>>,
    /// Time until which refusals are passed to clients.
    pass_refusals_until: Cell<Option<Instant>>,
    /// Numbers of commands by outcome, for statistics. All connections share them.
    counters: Rc<CommandCounters>,
    /// The clients' Lua scripts, and whether the server has them. All connections share them.
    scripts: Rc<Scripts>,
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
        (counters, scripts): (&Rc<CommandCounters>, &Rc<Scripts>),
        route: watch::Receiver<Route>,
    ) -> Rc<Self> {
        let connection = Rc::new(Self {
            database,
            protocol,
            options: Cell::new(options),
            queue: RefCell::default(),
            timeout_started: Notify::new(),
            // The time until the first connection counts as an outage too.
            outage: RefCell::new(Some((
                Instant::now(),
                StoreDownReason::Starting.to_string(),
            ))),
            pass_refusals_until: Cell::new(None),
            counters: Rc::clone(counters),
            scripts: Rc::clone(scripts),
            cache,
            disconnects: Cell::new(0),
        });

        // Stale replies and timeouts have tasks of their own, because they must go on while `run`
        // waits for a server.
        let tasks = [
            tokio::task::spawn_local(Rc::clone(&connection).serve_stale_replies()),
            tokio::task::spawn_local(Rc::clone(&connection).run(route)),
            tokio::task::spawn_local(Rc::clone(&connection).expire()),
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

    pub(crate) fn disconnects(&self) -> u64 {
        self.disconnects.get()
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

    /// Serves stale replies to commands that were queued before stale serving began.
    async fn serve_stale_replies(self: Rc<Self>) {
        loop {
            sleep(POLL_INTERVAL).await;
            if self.should_serve_stale()
                && let Some(cache) = &*self.cache.borrow()
            {
                let answered = self
                    .queue
                    .borrow_mut()
                    .take_answerable(|message| cache.lookup(message));
                add(&self.counters.stale, answered.len());
                for (request, answer) in answered {
                    request.answer(&answer);
                }
            }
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

        let mut queue = self.queue.borrow_mut();

        // The `expire` task sleeps while no timeout runs, so the first timeout must wake it. A test
        // for an empty queue would miss cases: sent commands stay queued after they time out.
        // `oldest` skips those, and finds only a command whose timeout runs.
        let starts_first_timeout = queue.oldest().is_none();
        match queue.push(request, self.options.get().waiting_bytes_max) {
            Ok(()) if starts_first_timeout => self.timeout_started.notify_one(),
            Ok(()) => {}
            Err(request) => {
                drop(queue);
                self.fail_unanswered(request, "too many commands are waiting");
            }
        }
    }

    /// Fails the commands that have timed out.
    async fn expire(self: Rc<Self>) {
        loop {
            let Some(received_at) = self.queue.borrow().oldest() else {
                self.timeout_started.notified().await;
                continue;
            };

            let left = self
                .options
                .get()
                .timeout
                .saturating_sub(received_at.elapsed());
            if !left.is_zero() {
                // The timeout may be reconfigured meanwhile.
                sleep(left.min(POLL_INTERVAL)).await;
                continue;
            }

            let why = match &*self.outage.borrow() {
                Some((_, why)) => why.clone(),
                None => StoreDownReason::ResponseTimeout.to_string(),
            };
            let expired = self
                .queue
                .borrow_mut()
                .expire(self.options.get().timeout, &no_answer(&why));
            add(&self.counters.unanswered, expired);
        }
    }

    /// Connects and serves the connection, and reconnects whenever it is lost.
    async fn run(self: Rc<Self>, mut route: watch::Receiver<Route>) {
        let mut pause = PAUSE_MIN;
        loop {
            let to = route.borrow_and_update().clone();

            // `permits` compares the current route with that of a connection. Given the same route
            // twice, it only tests that a server is named and that no permit has expired.
            let is_usable = to.permits(&to, self.options.get().clock);
            if !is_usable {
                self.handle_disconnect(&ServerDisconnect::Nowhere(to.unavailable_reason()));
                if route.changed().await.is_err() {
                    return; // the route's sender is gone, so the process is exiting
                }
                pause = PAUSE_MIN;
                continue;
            }

            let lost = match self.connect(&to).await {
                Ok(stream) => {
                    if let Some((since, _)) = self.outage.take() {
                        let after = since.elapsed();
                        tracing::info!(database = self.database, %to, ?after, "Redis connected");
                    }
                    let begun = Instant::now();
                    let lost = self.drive_connection(stream, &to, &mut route).await;

                    // Only a connection that has lasted resets the back-off. A server that accepts
                    // and then refuses at once must not be retried at full speed.
                    if begun.elapsed() > PAUSE_MAX {
                        pause = PAUSE_MIN;
                    }
                    lost
                }
                Err(lost) => lost,
            };

            self.handle_disconnect(&lost);

            // An ended permit is no failure of a server, so the shortest pause applies.
            if matches!(lost, ServerDisconnect::Permit) {
                pause = PAUSE_MIN;
            }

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

    /// Opens a connection to the route's server, and completes the handshake.
    async fn connect(&self, to: &Route) -> Result<RedisStream, ServerDisconnect> {
        let Route::To { server, under } = to else {
            return Err(ServerDisconnect::Nowhere(to.unavailable_reason()));
        };

        // `connect` applies the server's own `connect_timeout`.
        let mut stream = server.connect().await.map_err(ServerDisconnect::Failed)?;

        // The handshake loads the clients' Lua scripts, because Redis does not replicate them.
        // After any disconnect, the server may be a new one. So only this connection's first
        // attempt can rely on another connection having loaded them.
        let has_scripts = self.scripts.are_loaded.get() && self.disconnects.get() == 0;
        let scripts = if has_scripts {
            Vec::new()
        } else {
            self.scripts.all()
        };

        // A permit (`under`) is for a primary, so the handshake must check the server's role. A
        // server that Redis Sentinels have named needs the check too, and has `must_be_primary`.
        let must_be_primary = under.is_some() || server.must_be_primary;
        let handshake = handshake(
            &mut stream,
            server,
            self.database,
            self.protocol,
            must_be_primary,
            &scripts,
        );

        match timeout(self.options.get().response_timeout, handshake).await {
            Ok(Ok(())) => {
                self.scripts.are_loaded.set(true);
                Ok(stream)
            }
            Ok(Err(why)) => Err(ServerDisconnect::Failed(why)),
            Err(_) => Err(ServerDisconnect::Failed(StoreDownReason::ResponseTimeout)),
        }
    }

    /// Exchanges commands and replies until the connection becomes unusable.
    async fn drive_connection(
        &self,
        stream: RedisStream,
        to: &Route,
        route: &mut watch::Receiver<Route>,
    ) -> ServerDisconnect {
        let last_read = Cell::new(Instant::now());
        let mut active = ActiveConnection {
            connection: self,
            to,
            stream,
            route: route.clone(),
            last_read: &last_read,
            out: BytesMut::new(),
            is_flushed: true,
            input: BytesMut::new(),
            scanner: Scanner::of_answers(),
        };

        tokio::select! {
            biased;
            lost = poll_fn(|cx| active.poll(cx)) => lost,
            () = route_changed(route, to) => ServerDisconnect::Permit,
            () = self.reply_timeout(&last_read) => {
                ServerDisconnect::Failed(StoreDownReason::ResponseTimeout)
            }
        }
    }

    /// Completes when the server has owed a reply for too long.
    async fn reply_timeout(&self, last_read: &Cell<Instant>) {
        loop {
            sleep(POLL_INTERVAL).await;
            let queue = self.queue.borrow();
            if !queue.is_awaiting() {
                last_read.set(Instant::now());
                continue;
            }

            let allowed_block = queue.blocking_time().unwrap_or_default();
            let silence = last_read.get().elapsed().saturating_sub(allowed_block);
            if silence > self.options.get().response_timeout {
                return;
            }
        }
    }

    /// Records the outage, and requeues the sent commands. Those that must not be repeated fail.
    fn handle_disconnect(&self, lost: &ServerDisconnect) {
        let text = lost.text();
        add(&self.disconnects, 1);

        // The next server may lack the clients' scripts, so they must be loaded again.
        self.scripts.record_loss();

        // The time spent at or behind a blocking command must not count as waiting for a server.
        self.restart_timeouts_after_blocking();

        self.record_outage(text);

        // A refusal proves that the oldest command was not executed. Any other sent command may
        // have been, so the queue returns those that are unsafe to repeat.
        let in_flight = self.queue.borrow().in_flight();
        let maybe_executed = self
            .queue
            .borrow_mut()
            .requeue_after_disconnect(matches!(lost, ServerDisconnect::Refused(_)));
        add(&self.counters.unknown, maybe_executed.len());
        add(&self.counters.repeated, in_flight - maybe_executed.len());
        for request in maybe_executed {
            request.fail(
                b"-ERR twinsite: the connection to Redis was lost; it is unknown whether this \
                 was done\r\n",
            );
        }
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

    /// Starts the timeouts again if a blocking command has kept the queue waiting.
    fn restart_timeouts_after_blocking(&self) {
        if self.queue.borrow_mut().restart_timeouts_if_blocked() {
            self.timeout_started.notify_one();
        }
    }

    /// Fails if the reply is a temporary refusal that should be retried instead of passed to the
    /// client.
    ///
    /// The failure drops the connection, and the command is resent on the next one.
    fn check_refusal(&self, answer: &[u8]) -> Result<(), ServerDisconnect> {
        if answer[0] != b'-' || !is_temporary_refusal(answer) {
            return Ok(());
        }

        let now = Instant::now();
        self.stop_retrying_if_near_timeout(now);
        let passes_refusals = self
            .pass_refusals_until
            .get()
            .is_some_and(|until| now < until);
        if passes_refusals {
            return Ok(());
        }

        let code = answer
            .split(|byte| *byte == b' ')
            .next()
            .unwrap_or_default();
        Err(ServerDisconnect::Refused(
            String::from_utf8_lossy(code)
                .trim_matches(['-', '\r', '\n'])
                .to_owned(),
        ))
    }

    /// Lets refusals reach their clients for a while, if the oldest command is about to time out.
    /// The server's reason is more useful to a client than a timeout.
    fn stop_retrying_if_near_timeout(&self, now: Instant) {
        let oldest = self.queue.borrow().oldest();
        let is_near_timeout = oldest.is_some_and(|received_at| {
            now.duration_since(received_at) >= self.options.get().timeout / 4 * 3
        });
        if is_near_timeout {
            self.pass_refusals_until
                .set(Some(now + PASS_REFUSALS_PERIOD));
        }
    }

    /// Returns the number of outstanding replies for the next batch.
    fn awaited_reply_count(&self) -> usize {
        self.queue
            .borrow()
            .awaited()
            .map_or(0, |request| request.commands)
    }

    /// Delivers the replies to commands of one batch.
    fn deliver_to_awaited_request(
        &self,
        answers: &[u8],
        commands: usize,
    ) -> Result<(), ServerDisconnect> {
        self.restart_timeouts_after_blocking();
        let mut queue = self.queue.borrow_mut();
        let request = queue
            .awaited()
            .ok_or(ServerDisconnect::Failed(StoreDownReason::Protocol))?;
        match &mut *self.cache.borrow_mut() {
            Some(cache) if request.is_single() => cache.answered(&request.message, answers),
            // A read that was sent before a transaction may have filled the cache again.
            Some(cache) if answers != b"+QUEUED\r\n" => cache.forget_all(&request.message),
            Some(_) | None => {}
        }

        queue.answered(answers, commands);
        add(&self.counters.answered, commands);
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
fn no_answer(why: &str) -> Vec<u8> {
    format!("-TRYAGAIN twinsite: no answer from Redis: {why}\r\n").into_bytes()
}

/// An established connection.
struct ActiveConnection<'a> {
    connection: &'a ServerConnection,
    /// The route for which the connection was opened.
    to: &'a Route,
    stream: RedisStream,
    route: watch::Receiver<Route>,
    /// Time of the last data from the server.
    last_read: &'a Cell<Instant>,
    out: BytesMut,
    /// Whether all written data has been flushed.
    is_flushed: bool,
    input: BytesMut,
    scanner: Scanner,
}

impl ActiveConnection<'_> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ServerDisconnect> {
        self.connection
            .queue
            .borrow_mut()
            .register_waker(cx.waker());
        if let Err(lost) = self.write(cx) {
            return Poll::Ready(lost);
        }

        match ready!(self.read(cx)) {
            Ok(()) => {
                // Yield, so that clients receive their replies and send more while the server is
                // still writing.
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Err(lost) => Poll::Ready(lost),
        }
    }

    fn is_permitted(&self) -> bool {
        self.route
            .borrow()
            .permits(self.to, self.connection.options.get().clock)
    }

    /// Writes queued commands until none is left, or the socket is full. Both cases give `Ok`.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), ServerDisconnect> {
        loop {
            // Without a valid permit, another server may be primary. The check waits for an empty
            // buffer, so that it never cuts a command in two. After a partial write, further
            // commands may thus leave unchecked. `read` discards every reply once the permit has
            // ended.
            if self.out.is_empty()
                && self.connection.queue.borrow().has_more()
                && !self.is_permitted()
            {
                return Err(ServerDisconnect::Permit);
            }

            // `gather` appends unsent requests. They count as sent from now on, even if the write
            // fails.
            self.connection.queue.borrow_mut().gather(&mut self.out);
            if self.out.is_empty() {
                break;
            }

            match Pin::new(&mut self.stream).poll_write(cx, &self.out) {
                Poll::Ready(Ok(written)) if written > 0 => self.out.advance(written),
                Poll::Ready(_) => return Err(ServerDisconnect::Failed(StoreDownReason::Closed)),
                Poll::Pending => return Ok(()),
            }
            self.is_flushed = false;
        }

        // TLS buffers the last record until it is flushed.
        if !self.is_flushed {
            match Pin::new(&mut self.stream).poll_flush(cx) {
                Poll::Ready(Ok(())) => self.is_flushed = true,
                Poll::Ready(Err(_)) => {
                    return Err(ServerDisconnect::Failed(StoreDownReason::Closed));
                }
                Poll::Pending => {}
            }
        }

        Ok(())
    }

    fn read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ServerDisconnect>> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }

        match ready!(poll_read_buf(
            Pin::new(&mut self.stream),
            cx,
            &mut self.input
        )) {
            Ok(read) if read > 0 => {}
            _ => return Poll::Ready(Err(ServerDisconnect::Failed(StoreDownReason::Closed))),
        }

        // Replies that arrive after the permit has ended are discarded, because another server may
        // be primary by then.
        if !self.is_permitted() {
            return Poll::Ready(Err(ServerDisconnect::Permit));
        }
        self.last_read.set(Instant::now());
        Poll::Ready(self.deliver_replies())
    }

    /// Delivers all buffered replies.
    ///
    /// The replies to one request, which may be a batch of commands, are delivered together. An
    /// error makes the caller drop the connection.
    fn deliver_replies(&mut self) -> Result<(), ServerDisconnect> {
        let mut end = 0;
        let mut commands = 0;

        // `end` and `commands` cover the replies that are collected for the awaited request.
        let result = loop {
            let length = match self.scanner.scan(&self.input[end..]) {
                Ok(Some(length)) if length <= ANSWER_BYTES_MAX => length,
                // The reply is incomplete or too large. The size check after the loop handles the
                // latter.
                Ok(_) => break Ok(()),
                Err(_) => break Err(ServerDisconnect::Failed(StoreDownReason::Protocol)),
            };
            if let Err(lost) = self
                .connection
                .check_refusal(&self.input[end..end + length])
            {
                break Err(lost);
            }

            end += length;
            commands += 1;
            // Without an awaited request the count is zero, and the delivery fails as a protocol
            // error.
            if commands >= self.connection.awaited_reply_count() {
                self.connection
                    .deliver_to_awaited_request(&self.input[..end], commands)?;
                self.input.advance(end);
                end = 0;
                commands = 0;
            }
        };

        // The replies before an incomplete or a bad one are valid.
        if commands > 0 {
            self.connection
                .deliver_to_awaited_request(&self.input[..end], commands)?;
            self.input.advance(end);
        }

        if self.input.len() > ANSWER_BYTES_MAX {
            // Fail the command, because a retry would get an equally large reply.
            self.connection
                .deliver_to_awaited_request(b"-ERR twinsite: the answer is too large\r\n", 1)?;
            return Err(ServerDisconnect::Failed(StoreDownReason::Protocol));
        }

        result
    }
}
