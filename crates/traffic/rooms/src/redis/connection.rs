//! The Redis connection: connecting, health checks and reconnecting, for the lifetime of the store.
//!
//! This module dials the stream and passes it to the client library. Every address thus goes
//! through the node's dial map, and each phase has its own timeout and failure reason.

use super::config::RedisConfig;
use super::scripts::Scripts;
use super::server::{RedisServer, RedisStream, reset_on_close};
use super::{Keys, sortable};
use crate::store::{StoreDownReason, StoreRole, StoreStatus};
use arc_swap::ArcSwapOption;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, ErrorKind, RedisConnectionInfo, RedisError, ServerErrorKind, Value,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use twinsite_model::SessionToken;

/// Initial reconnect backoff.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// A connection that lasted this long resets the backoff.
const STEADY: Duration = Duration::from_secs(2);
/// Maximum number of commands in flight. Further commands wait.
const COMMANDS_MAX: usize = 1_024;

/// An open connection. Dropping it aborts the library's driver task.
pub(super) struct StoreConnection {
    pub connection: MultiplexedConnection,
    driver: AbortOnDropHandle<()>,
}

impl StoreConnection {
    pub(super) fn is_open(&self) -> bool {
        !self.driver.is_finished()
    }

    /// Connects to a server and authenticates.
    pub(super) fn open(
        server: &RedisServer,
        response_timeout: Duration,
    ) -> BoxFuture<'_, Result<Self, StoreDownReason>> {
        Box::pin(async move {
            let stream = server.connect().await?;
            reset_on_close(&stream);

            let greeting = timeout(
                server.connect_timeout,
                Self::handshake(server, stream, response_timeout),
            );
            greeting
                .await
                .unwrap_or(Err(StoreDownReason::ConnectTimeout))
        })
    }

    async fn handshake(
        server: &RedisServer,
        stream: RedisStream,
        response_timeout: Duration,
    ) -> Result<Self, StoreDownReason> {
        let mut info = RedisConnectionInfo::default()
            .set_db(server.database)
            .set_skip_set_lib_name();
        let (username, password) = server.read_credentials().await?;
        if let Some(username) = username {
            info = info.set_username(username);
        }
        if let Some(password) = password {
            info = info.set_password(password);
        }

        let options = AsyncConnectionConfig::new()
            .set_response_timeout(Some(response_timeout))
            .set_concurrency_limit(COMMANDS_MAX);
        let connected = MultiplexedConnection::new_with_config(&info, stream, options).await;
        let (connection, driver) = connected.map_err(|error| reason(&error))?;
        Ok(Self {
            connection,
            driver: AbortOnDropHandle::new(tokio::spawn(driver)),
        })
    }
}

/// State that the store and its background task share.
pub(super) struct ConnectionManager {
    pub config: RedisConfig,
    pub keys: Keys,
    pub scripts: Scripts,
    pub live: ArcSwapOption<StoreConnection>,
    pub status: watch::Sender<StoreStatus>,
    pub incarnations: watch::Sender<u64>,
    /// Requests an immediate health check, after a command failed or the token changed.
    pub check_requested: Notify,
    /// The fatal connection error that a command encountered, if any.
    verdict: Mutex<Option<StoreDownReason>>,
    asserted: Mutex<SessionToken>,
    /// The server's clock minus ours, in ms, as of the last beat; `i64::MIN` before the first.
    clock_offset: AtomicI64,
    begun: Instant,
}

impl ConnectionManager {
    pub(super) fn new(config: RedisConfig) -> Self {
        let starting = StoreStatus::Down {
            why: StoreDownReason::Starting,
        };
        Self {
            keys: Keys::new(&config.cluster, config.node),
            scripts: Scripts::new(),
            config,
            live: ArcSwapOption::empty(),
            status: watch::Sender::new(starting),
            incarnations: watch::Sender::new(0),
            check_requested: Notify::new(),
            verdict: Mutex::default(),
            asserted: Mutex::default(),
            clock_offset: AtomicI64::new(i64::MIN),
            begun: Instant::now(),
        }
    }

    pub(super) fn assert_token(&self, token: SessionToken) {
        let mut asserted = self.asserted.lock();
        if token > *asserted {
            *asserted = token;
            self.check_requested.notify_one();
        }
    }

    fn asserted(&self) -> SessionToken {
        *self.asserted.lock()
    }

    fn uptime_ms(&self) -> i64 {
        i64::try_from(self.begun.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    /// Returns the deadline, on the server's clock, after which a command sent now must have no
    /// effect. Returns 0 before the first heartbeat.
    pub(super) fn not_after(&self) -> i64 {
        let offset = self.clock_offset.load(Ordering::Relaxed);
        if offset == i64::MIN {
            return 0;
        }
        let timeout_ms =
            i64::try_from(self.config.response_timeout.as_millis()).unwrap_or(i64::MAX / 4);
        self.uptime_ms()
            .saturating_add(offset)
            .saturating_add(timeout_ms)
    }

    /// Records a command's error. Some errors end the connection.
    pub(super) fn note(&self, error: &RedisError) -> StoreDownReason {
        let why = reason(error);
        if why == StoreDownReason::ResponseTimeout {
            self.check_requested.notify_one();
        } else if why != StoreDownReason::Protocol {
            *self.verdict.lock() = Some(why);
            self.check_requested.notify_one();
        }
        why
    }

    fn set_status(&self, now: Result<StoreRole, StoreDownReason>) {
        self.status.send_if_modified(|status| {
            let next = match now {
                Ok(role) => StoreStatus::Up { role },
                Err(why) => StoreStatus::Down { why },
            };
            let changed = next != *status;
            *status = next;
            changed
        });
    }

    /// The background task.
    pub(super) async fn run(self: Arc<Self>) {
        let mut pause = BACKOFF_MIN;
        loop {
            let begun = Instant::now();
            let why = match StoreConnection::open(&self.config.server, self.config.response_timeout)
                .await
            {
                Ok(live) => self.hold(live).await,
                Err(why) => why,
            };
            self.set_status(Err(why));
            if begun.elapsed() > STEADY {
                pause = BACKOFF_MIN;
            }

            // Add jitter, because all nodes lose the store together and should not reconnect
            // together.
            sleep(pause.mul_f64(0.5 + fastrand::f64())).await;
            pause = (pause * 2).min(self.config.backoff_max);
        }
    }

    /// Uses a connection until it fails, and returns the reason. Asserts the token before making
    /// the connection available for other writes.
    async fn hold(&self, live: StoreConnection) -> StoreDownReason {
        *self.verdict.lock() = None;
        let mut beats = live.connection.clone();
        if let Err(why) = self.heartbeat(&mut beats).await {
            return why;
        }

        let live = Arc::new(live);
        self.live.store(Some(Arc::clone(&live)));
        self.incarnations
            .send_modify(|incarnation| *incarnation += 1);
        self.set_status(Ok(StoreRole::Primary));

        let why = loop {
            let _ = timeout(self.config.beat_interval, self.check_requested.notified()).await;
            if let Some(why) = *self.verdict.lock() {
                break why;
            }
            if live.driver.is_finished() {
                break StoreDownReason::Closed;
            }

            match self.heartbeat(&mut beats).await {
                Ok(false) => {}
                Ok(true) => self
                    .incarnations
                    .send_modify(|incarnation| *incarnation += 1),
                Err(why) => break why,
            }
        };
        self.live.store(None);
        why
    }

    /// Asserts the token and checks that the server accepts writes. Returns whether the server was
    /// empty.
    async fn heartbeat(
        &self,
        connection: &mut MultiplexedConnection,
    ) -> Result<bool, StoreDownReason> {
        let mut call = self.scripts.beat.prepare_invoke();
        self.keys.begin(&mut call);
        call.key(&self.keys.presence);

        // No deadline, because raising the token late is still correct.
        call.arg(sortable(self.asserted()))
            .arg(0)
            .arg(self.config.node.0)
            .arg(self.audit_entries());
        call.arg(u64::try_from((self.config.beat_interval * 10).as_millis()).unwrap_or(u64::MAX));

        let answer: Vec<Value> = call
            .invoke_async(connection)
            .await
            .map_err(|error| reason(&error))?;
        let texts: Vec<String> = answer
            .into_iter()
            .filter_map(|value| redis::from_redis_value(value).ok())
            .collect();
        let [word, middle, clock] = texts.as_slice() else {
            return Err(StoreDownReason::Protocol);
        };

        // The server read its clock before now, so the offset errs towards early deadlines. A
        // command thus never takes effect after its sender's timeout.
        if let Ok(clock) = clock.parse::<i64>() {
            self.clock_offset
                .store(clock.saturating_sub(self.uptime_ms()), Ordering::Relaxed);
        }
        Ok(word == "OK" && middle == "1")
    }

    pub(super) fn audit_entries(&self) -> u64 {
        if self.config.audit {
            super::AUDIT_ENTRIES
        } else {
            0
        }
    }
}

/// Maps an error of the client library to a failure reason.
pub(super) fn reason(error: &RedisError) -> StoreDownReason {
    if error.is_timeout() {
        return StoreDownReason::ResponseTimeout;
    }

    if let Some(code) = error.code() {
        match code {
            "NOAUTH" | "WRONGPASS" => return StoreDownReason::Authentication,
            "LOADING" => return StoreDownReason::Loading,
            "READONLY" => return StoreDownReason::ReadOnly,
            "MOVED" | "ASK" | "CLUSTERDOWN" | "CROSSSLOT" | "TRYAGAIN" => {
                return StoreDownReason::Misrouted;
            }
            "OOM" | "MISCONF" | "NOPERM" | "NOREPLICAS" | "MASTERDOWN" => {
                return StoreDownReason::Refusing;
            }
            // Unauthenticated clients may only send short commands, so Redis rejects a script call
            // with this text.
            "ERR"
                if error
                    .detail()
                    .is_some_and(|detail| detail.contains("unauthenticated")) =>
            {
                return StoreDownReason::Authentication;
            }
            _ => {}
        }
    }

    match error.kind() {
        ErrorKind::AuthenticationFailed => StoreDownReason::Authentication,
        ErrorKind::Server(ServerErrorKind::BusyLoading) => StoreDownReason::Loading,
        ErrorKind::Server(ServerErrorKind::ReadOnly) => StoreDownReason::ReadOnly,
        ErrorKind::Server(ServerErrorKind::NoPerm | ServerErrorKind::MasterDown) => {
            StoreDownReason::Refusing
        }
        ErrorKind::Io => StoreDownReason::Closed,
        _ if error.is_connection_dropped() => StoreDownReason::Closed,
        _ => StoreDownReason::Protocol,
    }
}
