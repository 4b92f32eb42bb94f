//! The local Redis endpoint: a proxy that meeting servers use instead of Redis. `OVERVIEW.md` explains why.

mod client;
mod commands;
mod connection_commands;
mod counts;
mod dispatch;
mod frame;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod handshake;
mod listener;
mod outbox;
mod queue;
mod route;
mod server_connection;
mod stale_cache;
mod subscriber;
mod subscriptions;
mod transaction;

pub use counts::RedisEndpointStats;
pub use listener::RedisEndpointListener;
pub use route::{Permit, Route};

use counts::CommandCounters;
use frame::Protocol;
use futures_util::future::LocalBoxFuture;
use server_connection::{ServerConnection, SharedCache};
use stale_cache::StaleCache;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use twinsite_model::BootTime;

/// Maximum concurrent clients. Further ones get an error and are closed, as in Redis.
const CLIENTS_MAX: u32 = 10_000;

/// Settings of an endpoint.
#[derive(Debug, Clone, Copy)]
pub struct RedisEndpointOptions {
    /// Command timeout. A command that exceeds it gets a retryable error.
    pub timeout: Duration,
    /// Time that a server may owe a reply before the connection is replaced.
    pub response_timeout: Duration,
    /// Maximum bytes of waiting commands per database.
    pub waiting_bytes_max: usize,
    /// Maximum age of the cached `GET` replies that are served while no server is available. `None` disables the cache.
    pub serve_stale: Option<Duration>,
    /// This machine's clock, against which permits expire.
    pub clock: fn() -> BootTime,
}

impl RedisEndpointOptions {
    /// Returns the default settings.
    pub fn new(clock: fn() -> BootTime) -> Self {
        Self {
            timeout: Duration::from_secs(5),
            response_timeout: Duration::from_secs(1),
            waiting_bytes_max: 64 * 1024 * 1024,
            serve_stale: None,
            clock,
        }
    }
}

/// The server connections of all databases that clients have selected.
struct ServerConnections {
    options: Cell<RedisEndpointOptions>,
    route: watch::Receiver<Route>,
    shared: RefCell<BTreeMap<(u8, Protocol), Rc<ServerConnection>>>,
    /// The shared connections, and those of single clients.
    all: RefCell<Vec<Weak<ServerConnection>>>,
    caches: RefCell<BTreeMap<u8, SharedCache>>,
    tally: Rc<CommandCounters>,
    clients: Cell<u32>,
    next_id: Cell<u64>,
}

impl ServerConnections {
    /// Returns the connection that all clients of a database and protocol share.
    fn of(&self, database: u8, protocol: Protocol) -> Rc<ServerConnection> {
        let connect = || self.connect(database, protocol, &CancellationToken::new());
        Rc::clone(self.shared.borrow_mut().entry((database, protocol)).or_insert_with(connect))
    }

    /// Opens a new connection, which closes when `stop` is cancelled.
    fn connect(&self, database: u8, protocol: Protocol, stop: &CancellationToken) -> Rc<ServerConnection> {
        let options = self.options.get();
        let new_cache = || Rc::new(RefCell::new(options.serve_stale.map(StaleCache::new)));
        let cache = Rc::clone(self.caches.borrow_mut().entry(database).or_insert_with(new_cache));
        let connection = ServerConnection::start(
            (database, protocol),
            cache,
            stop,
            options,
            &self.tally,
            self.route.clone(),
        );
        let mut all = self.all.borrow_mut();
        all.retain(|known| known.strong_count() > 0);
        all.push(Rc::downgrade(&connection));
        connection
    }
}

/// A single-threaded endpoint, which must live in a [`tokio::runtime::LocalRuntime`]. Clones share it.
#[derive(Clone)]
pub struct RedisEndpoint(Rc<ServerConnections>);

impl RedisEndpoint {
    /// Starts the endpoint and connects along the route, without waiting for the first client.
    pub fn start(route: watch::Receiver<Route>, options: RedisEndpointOptions) -> Self {
        let lanes = ServerConnections {
            options: Cell::new(options),
            route,
            shared: RefCell::default(),
            all: RefCell::default(),
            caches: RefCell::default(),
            tally: Rc::default(),
            clients: Cell::new(0),
            next_id: Cell::new(1),
        };
        lanes.of(0, Protocol::Resp2);
        Self(Rc::new(lanes))
    }

    /// Changes [`RedisEndpointOptions::timeout`] and [`RedisEndpointOptions::serve_stale`]. No connection is closed.
    pub fn configure(&self, timeout: Duration, serve_stale: Option<Duration>) {
        let options = RedisEndpointOptions { timeout, serve_stale, ..self.0.options.get() };
        self.0.options.set(options);
        for lane in self.0.all.borrow().iter().filter_map(Weak::upgrade) {
            lane.configure(options);
        }
        for cache in self.0.caches.borrow().values() {
            match (&mut *cache.borrow_mut(), serve_stale) {
                (Some(cache), Some(lifetime)) => cache.set_lifetime(lifetime),
                (cache, _) => *cache = serve_stale.map(StaleCache::new),
            }
        }
    }

    /// Returns the current gauges and counters.
    pub fn counts(&self) -> RedisEndpointStats {
        let tally = &self.0.tally;
        let mut counts = RedisEndpointStats {
            clients: self.0.clients.get().into(),
            answered: tally.answered.get(),
            unanswered: tally.unanswered.get(),
            unknown: tally.unknown.get(),
            repeated: tally.repeated.get(),
            stale: tally.stale.get(),
            ..RedisEndpointStats::default()
        };
        for lane in self.0.all.borrow().iter().filter_map(Weak::upgrade) {
            lane.count(&mut counts);
        }
        counts
    }

    /// Serves clients.
    pub fn serve(&self, listener: RedisEndpointListener) -> LocalBoxFuture<'_, ()> {
        // Boxed, so that the commands are compiled here, with the optimisation of this crate.
        Box::pin(self.accept(listener))
    }

    async fn accept(&self, listener: RedisEndpointListener) {
        loop {
            let Ok(mut client) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await; // out of descriptors; clients stay queued
                continue;
            };
            let lanes = Rc::clone(&self.0);
            if lanes.clients.get() >= CLIENTS_MAX {
                tokio::task::spawn_local(async move {
                    drop(client.1.write_all(b"-ERR max number of clients reached\r\n").await);
                });
                continue;
            }
            lanes.clients.set(lanes.clients.get() + 1);
            let id = lanes.next_id.replace(lanes.next_id.get() + 1);
            tokio::task::spawn_local(async move {
                client::serve(client, Rc::clone(&lanes), id).await;
                lanes.clients.set(lanes.clients.get() - 1);
            });
        }
    }
}
