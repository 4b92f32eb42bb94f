//! The handle that the proxy and the node use.

use crate::background::BackgroundTasks;
use crate::gossip::PeerGossip;
use crate::memory::PinTable;
use crate::new_rooms::RoomRateLimiter;
use crate::options::{ClusterView, SessionsOptions};
use crate::pin::{
    CONNECTION_ROOMS_MAX, Gossip, NodeConnections, PIN_BATCH_MAX, PeerConnectionCounts, PinEvent,
    PinUpdate, RoomPin,
};
use crate::query::{PlacementError, PlacementQuery, PlacementResult};
use crate::runtime::{Runtime, TokioAdapter};
use crate::shared::{Inner, StoreBreaker};
use crate::store::{PinStore, StoreError, StoreStatus};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Notify, broadcast, mpsc, watch};
use twinsite_model::{NodeId, RoomKey, SessionToken, UpstreamName, WallTime};

/// Maximum number of pins queued for gossip. The overflow is gossiped at the next refresh interval.
const NEWS_MAX: usize = 8_192;

/// Session placement on one node. Clones share all state; dropping the last clone stops the
/// background tasks.
#[derive(Clone)]
pub struct Sessions {
    inner: Arc<Inner>,
    _background: Arc<BackgroundTasks>,
}

impl Sessions {
    /// Starts the service on the current tokio runtime.
    pub fn start(
        options: SessionsOptions,
        store: Arc<dyn PinStore>,
        spread: Arc<dyn PeerGossip>,
        view: watch::Receiver<ClusterView>,
    ) -> Self {
        Self::start_on(
            Arc::new(TokioAdapter::current()),
            options,
            store,
            spread,
            view,
        )
    }

    /// Starts the service on another runtime.
    pub fn start_on(
        runtime: Arc<dyn Runtime>,
        options: SessionsOptions,
        store: Arc<dyn PinStore>,
        spread: Arc<dyn PeerGossip>,
        view: watch::Receiver<ClusterView>,
    ) -> Self {
        let (news, news_queue) = mpsc::channel(NEWS_MAX);
        let inner = Arc::new(Inner {
            table: PinTable::new(options.table_limits(), Arc::clone(&runtime)),
            status: store.status(),
            incarnations: store.incarnations(),
            store,
            spread,
            view,
            store_breaker: StoreBreaker::default(),
            new_rooms: RoomRateLimiter::new(options.new_rooms_burst, options.new_rooms_per_second),
            keep_soon: Notify::new(),
            kept_incarnation: AtomicU64::new(u64::MAX),
            kept_since: Mutex::new(runtime.now()),
            own_connections: Mutex::default(),
            drains: Mutex::default(),
            asserted: Mutex::default(),
            heard: Mutex::default(),
            news,
            deciding: Mutex::default(),
            runtime,
            options,
        });

        let background = Arc::new(BackgroundTasks::start(
            &inner,
            news_queue,
            inner.incarnations.clone(),
        ));

        Self {
            inner,
            _background: background,
        }
    }

    /// Returns the room's upstream from memory, without waiting. Counts as use of the room. On
    /// `None`, call [`Sessions::place`].
    pub fn remembered(&self, room: RoomKey) -> Option<UpstreamName> {
        self.inner.table.find(room, None).map(|pin| pin.upstream)
    }

    /// Returns a room's upstream, placing the room if needed. An unplaced room gets `proposal`,
    /// which comes from the room's hash and is the same on every node. `replace` names an unhealthy
    /// upstream that the room may leave; a room that has already moved elsewhere stays there.
    ///
    /// Returns within three times [`SessionsOptions::store_timeout`], on any runtime. Concurrent
    /// calls for one room share one decision.
    pub async fn place(
        &self,
        room: RoomKey,
        proposal: UpstreamName,
        replace: Option<UpstreamName>,
    ) -> Result<PlacementResult, PlacementError> {
        self.place_for(None, room, proposal, replace).await
    }

    /// Like [`Self::place`]. A new room counts towards the share of this client.
    pub async fn place_for(
        &self,
        client: Option<std::net::IpAddr>,
        room: RoomKey,
        proposal: UpstreamName,
        replace: Option<UpstreamName>,
    ) -> Result<PlacementResult, PlacementError> {
        let query = PlacementQuery {
            room,
            replace,
            client,
        };
        if let Some(placed) = self.inner.remembered(&query) {
            return Ok(placed);
        }
        self.inner.decide_in_time(query, proposal).await
    }

    /// Reports rooms with a live tunnel and the tunnel's upstream, which proves their placement.
    /// Call it for every live tunnel about once a second; it is cheap and never waits. Returns the
    /// number of tunnels that contradict their pin. The proxy is notified of those rooms' upstreams
    /// again.
    pub fn observe_live(&self, rooms: impl IntoIterator<Item = (RoomKey, UpstreamName)>) -> usize {
        let token = self.inner.token();
        let strays = rooms
            .into_iter()
            .filter(|(room, at)| self.inner.table.touch_live(*room, at, token))
            .count();
        metrics::gauge!("twinsite_sessions_stray_tunnels").set(strays as f64);
        strays
    }

    /// Marks an upstream as unhealthy. Its rooms are looked up again before their next use, because
    /// other nodes may move them without this node knowing.
    pub fn upstream_lost(&self, upstream: &UpstreamName) {
        self.inner.table.upstream_lost(upstream);
    }

    /// Raises this node's session token and asserts it in the store as soon as the store is
    /// reachable. Never waits. An increase of [`ClusterView::token`] has the same effect
    /// automatically.
    pub fn assert_token(&self, token: SessionToken) {
        {
            let mut asserted = self.inner.asserted.lock();
            *asserted = token.max(*asserted);
        }
        self.inner.store.assert_token(self.inner.token());
    }

    /// Handles a gossip message from a peer. Pins beyond [`PIN_BATCH_MAX`] are ignored.
    pub fn receive(&self, gossip: Gossip) {
        for update in gossip.pins.into_iter().take(PIN_BATCH_MAX) {
            self.inner
                .table
                .adopt_from_peer(update.room, update.pin, false);
        }
        if let Some(mut counts) = gossip.connections {
            bound_rooms(&mut counts);
            let expires = self.inner.now() + self.inner.connections_ttl();
            let heard = PeerConnectionCounts { counts, expires };
            self.inner.heard.lock().insert(gossip.from, heard);
        }
    }

    /// Whether a room is placed, according to this node's memory or else to the store.
    pub async fn is_placed(&self, room: RoomKey) -> Result<bool, StoreError> {
        Ok(self.inner.table.peek(room).is_some() || self.inner.store.get(room).await?.is_some())
    }

    /// Answers a peer's query; see [`PeerGossip::ask_peers`].
    pub fn answer(&self, room: RoomKey) -> Option<RoomPin> {
        self.inner.table.peek(room)
    }

    /// Subscribes to future pin changes.
    pub fn subscribe(&self) -> PinFeed {
        PinFeed {
            events: self.inner.table.subscribe(),
        }
    }

    /// All live pins in memory.
    pub fn snapshot(&self) -> Vec<PinUpdate> {
        self.inner.table.snapshot()
    }

    /// Returns the number of rooms in memory.
    pub fn len(&self) -> usize {
        self.inner.table.len()
    }

    /// Whether no room is in memory.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Replaces this node's connection counts.
    pub fn put_connections(&self, mut counts: NodeConnections) {
        bound_rooms(&mut counts);
        *self.inner.own_connections.lock() = counts;
    }

    /// Returns the connection counts of this node and of every peer that reported recently.
    pub fn connections(&self) -> BTreeMap<NodeId, NodeConnections> {
        let now = self.inner.now();
        let mut heard = self.inner.heard.lock();
        heard.retain(|_, heard| heard.expires > now);
        let mut all: BTreeMap<_, _> = heard
            .iter()
            .map(|(node, heard)| (*node, heard.counts.clone()))
            .collect();
        all.insert(
            self.inner.options.node,
            self.inner.own_connections.lock().clone(),
        );
        all
    }

    /// Replaces the set of draining upstreams, which is mirrored in the store.
    pub fn put_drains(&self, drains: BTreeMap<UpstreamName, WallTime>) {
        *self.inner.drains.lock() = drains;
        self.inner.keep_soon.notify_one();
    }

    /// Returns the store's status, which the node reports to the controller.
    pub fn store_status(&self) -> watch::Receiver<StoreStatus> {
        self.inner.status.clone()
    }
}

fn bound_rooms(counts: &mut NodeConnections) {
    let rooms = &mut counts.rooms;
    if rooms.len() > CONNECTION_ROOMS_MAX {
        let mut busiest: Vec<_> = std::mem::take(rooms).into_iter().collect();
        busiest.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        busiest.truncate(CONNECTION_ROOMS_MAX);
        rooms.extend(busiest);
    }
}

/// A bounded feed of pin changes, ordered per room. A lagging subscriber gets a resync event.
pub struct PinFeed {
    events: broadcast::Receiver<PinEvent>,
}

impl PinFeed {
    /// The next change; `None` when the service has ended.
    pub async fn next(&mut self) -> Option<PinEvent> {
        match self.events.recv().await {
            Ok(event) => Some(event),
            Err(broadcast::error::RecvError::Lagged(_)) => Some(PinEvent::Resync),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}
