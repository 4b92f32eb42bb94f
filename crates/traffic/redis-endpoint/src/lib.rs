#![doc = include_str!("../OVERVIEW.md")]

mod barrier;
mod blocking;
mod client;
mod commands;
mod counts;
mod dispatch;
mod frame;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod handshake;
mod link;
mod listener;
mod options;
mod outbox;
mod queries;
mod refusals;
mod request;
mod route;
mod scripts;
mod server_connection;
mod server_connections;
mod stale_cache;
mod subscriber;
mod subscriptions;
mod watch;

pub use counts::RedisEndpointStats;
pub use listener::RedisEndpointListener;
pub use options::RedisEndpointOptions;
pub use route::{BarrierRoute, Permit, Route};

use barrier::Barrier;
use frame::Protocol;
use futures_util::future::LocalBoxFuture;
use queries::ServerClassifier;
use server_connection::SharedState;
use server_connections::ServerConnections;
use stale_cache::StaleCache;
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch::Receiver;
use tokio::time::Instant;
use twinsite_model::{BarrierStall, ClusterName};
use twinsite_rooms::room_store_key;

/// Maximum concurrent clients. Further ones get an error and are closed, as in Redis.
const CLIENTS_MAX: u32 = 10_000;
/// Polling interval while outstanding replies delay a change of primary.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Time for which open watches may delay a change of primary.
const WATCH_WAIT: Duration = Duration::from_secs(1);

/// A single-threaded endpoint, which must live in a [`tokio::runtime::LocalRuntime`]. Clones share
/// it.
#[derive(Clone)]
pub struct RedisEndpoint(Rc<ServerConnections>);

impl RedisEndpoint {
    /// Starts the endpoint and connects along the route, without waiting for the first client.
    /// Clients cannot flush the room store of `cluster`.
    pub fn start(
        cluster: &ClusterName,
        route: Receiver<Route>,
        options: RedisEndpointOptions,
    ) -> Self {
        let counters = Rc::default();
        let barrier = Barrier::new(route.clone(), options.clock, Rc::clone(&counters));
        let servers = Rc::new(ServerConnections {
            options: Cell::new(options),
            route,
            shared: RefCell::default(),
            all: RefCell::default(),
            caches: RefCell::default(),
            counters,
            scripts: Rc::default(),
            state: Rc::new(SharedState::new(barrier)),
            replication_check: subscriber::ReplicationCheck::default(),
            classifier: ServerClassifier::new(room_store_key(cluster)),
            clients: Cell::new(0),
            next_id: Cell::new(1),
        });
        servers.of(0, Protocol::Resp2);

        let shared = Rc::clone(&servers);
        tokio::task::spawn_local(async move { shared.state.barrier.run(&shared.options).await });
        Self(servers)
    }

    /// Follows the replicas that keep writes waiting.
    pub fn stalls(&self) -> Receiver<BarrierStall> {
        self.0.state.barrier.stall.subscribe()
    }

    /// Changes [`RedisEndpointOptions::timeout`] and [`RedisEndpointOptions::serve_stale`]. No
    /// connection is closed.
    pub fn configure(&self, timeout: Duration, serve_stale: Option<Duration>) {
        let options = RedisEndpointOptions {
            timeout,
            serve_stale,
            ..self.0.options.get()
        };
        self.0.options.set(options);
        for connection in self.0.all.borrow().iter().filter_map(Weak::upgrade) {
            connection.configure(options);
        }

        for cache in self.0.caches.borrow().values() {
            match (&mut *cache.borrow_mut(), serve_stale) {
                (Some(cache), Some(lifetime)) => cache.set_lifetime(lifetime),
                (cache, _) => *cache = serve_stale.map(StaleCache::new),
            }
        }
    }

    /// Lets the open watches finish, for at most a second. New watches wait meanwhile, and all
    /// other commands go on. Revoke the route immediately afterwards, without an `await`.
    pub async fn finish_watches(&self) {
        let _closed = self.0.state.watch_gate.close();
        let has_server = || matches!(*self.0.route.borrow(), Route::To { .. });
        let has_open_watch = || {
            let connections = self.0.all.borrow();
            let mut connections = connections.iter().filter_map(Weak::upgrade);
            connections.any(|connection| connection.has_open_watch())
        };

        let deadline = Instant::now() + WATCH_WAIT;
        while has_server() && has_open_watch() && Instant::now() < deadline {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// Completes when the revoked server owes no reply, or when the route names a server again.
    ///
    /// Blocked commands do not count. The server ends them when it becomes a replica, and they
    /// simply go on if it stays the primary. Held replies do not count either, because a hand-over
    /// carries their writes along.
    pub async fn drained(&self) {
        let is_revoked = || matches!(*self.0.route.borrow(), Route::Nowhere { .. });
        let is_drained = || {
            let connections = self.0.all.borrow();
            connections
                .iter()
                .filter_map(Weak::upgrade)
                .all(|connection| connection.is_drained())
        };

        while is_revoked() && !is_drained() {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// Returns the current gauges and counters.
    pub fn counts(&self) -> RedisEndpointStats {
        let counters = &self.0.counters;
        let mut counts = RedisEndpointStats {
            clients: self.0.clients.get().into(),
            answered: counters.answered.get(),
            unanswered: counters.unanswered.get(),
            unknown: counters.unknown.get(),
            repeated: counters.repeated.get(),
            stale: counters.stale.get(),
            subscription_gaps: counters.subscription_gaps.get(),
            ..RedisEndpointStats::default()
        };
        for connection in self.0.all.borrow().iter().filter_map(Weak::upgrade) {
            connection.count(&mut counts);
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
                // out of descriptors; clients stay queued
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };

            let servers = Rc::clone(&self.0);
            if servers.clients.get() >= CLIENTS_MAX {
                tokio::task::spawn_local(async move {
                    drop(
                        client
                            .1
                            .write_all(b"-ERR max number of clients reached\r\n")
                            .await,
                    );
                });
                continue;
            }

            servers.clients.set(servers.clients.get() + 1);
            let id = servers.next_id.replace(servers.next_id.get() + 1);
            tokio::task::spawn_local(async move {
                client::serve(client, Rc::clone(&servers), id).await;
                servers.clients.set(servers.clients.get() - 1);
            });
        }
    }
}
