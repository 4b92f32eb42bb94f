//! The handle that the proxy and the node use.

use crate::background::BackgroundTasks;
use crate::gossip::PeerGossip;
use crate::memory::{PinTable, TableLimits};
use crate::new_rooms::RoomRateLimiter;
use crate::pin::{
    CONNECTION_ROOMS_MAX, Gossip, NodeConnections, PIN_BATCH_MAX, PeerConnectionCounts, PinEvent, PinUpdate,
    RoomPin,
};
use crate::placement::{PlacementError, PlacementQuery, PlacementResult};
use crate::runtime::{Runtime, RuntimeInstant, TokioAdapter, timeout};
use crate::store::{PinStore, StoreError, StoreStatus};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, broadcast, mpsc, watch};
use twinsite_model::{NodeId, RoomKey, Token, UpstreamName, WallTime};

/// Whether this node knows that a quorum exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Quorum {
    /// A quorum exists. This node is part of it or has learned of it.
    Known,
    /// No quorum is known, so new rooms are rejected.
    #[default]
    Unknown,
}

/// The part of the replicated state that placement needs. The node keeps it current.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterView {
    /// [`twinsite_model::State::session_token`] of the newest state that this node has applied.
    pub token: Token,
    /// Whether a quorum is known.
    pub quorum: Quorum,
}

/// Options of the service. [`SessionsOptions::new`] has the defaults.
#[derive(Debug, Clone)]
pub struct SessionsOptions {
    /// This node.
    pub node: NodeId,
    /// TTL of an unused room's pin.
    pub room_ttl: Duration,
    /// TTL of a room that never had a tunnel, counted from the last request. It is short because any client
    /// can name a room.
    pub unproven_ttl: Duration,
    /// Burst size of the rate limit for new rooms on this node. Existing rooms are not counted.
    pub new_rooms_burst: u32,
    /// Sustained rate of new rooms on this node.
    pub new_rooms_per_second: u32,
    /// Timeout of the store request in a room's first placement. If the store does not respond, the peers are
    /// asked, and the total may be three times as long.
    pub store_timeout: Duration,
    /// Interval at which rooms in use are refreshed in the store and gossiped.
    pub keep_interval: Duration,
    /// Timeout of one background write to the store.
    pub write_timeout: Duration,
    /// Time after a reconnect during which the store may still be missing pins.
    pub settle: Duration,
    /// Maximum number of rooms in memory.
    pub pins_max: usize,
    /// Maximum number of concurrent placements. Beyond it, the node decides from memory and hash alone.
    pub placements_max: usize,
    /// Maximum number of events that a subscriber of [`Sessions::subscribe`] may lag behind.
    pub events_max: usize,
}

impl SessionsOptions {
    /// Returns the defaults: a 50 ms store timeout, TTLs of an hour (unused) and two minutes (unproven), and
    /// 200,000 rooms. The burst of a thousand new rooms covers a whole site's clients reconnecting. The rate
    /// of fifty a second keeps invented room names to a small part of the memory until they expire.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            room_ttl: Duration::from_hours(1),
            unproven_ttl: Duration::from_mins(2),
            new_rooms_burst: 1_000,
            new_rooms_per_second: 50,
            store_timeout: Duration::from_millis(50),
            keep_interval: Duration::from_secs(5),
            write_timeout: Duration::from_millis(500),
            settle: Duration::from_secs(5),
            pins_max: 200_000,
            placements_max: 4_096,
            events_max: 16_384,
        }
    }

    /// Returns the TTL of an unproven room, capped at that of a proven one.
    pub(crate) fn unproven_ttl(&self) -> Duration {
        self.unproven_ttl.min(self.room_ttl)
    }

    fn table_limits(&self) -> TableLimits {
        TableLimits {
            pins_max: self.pins_max,
            ttl: self.room_ttl,
            unproven_ttl: self.unproven_ttl(),
            // Half the interval, so that use between two refreshes is recorded in time for the second.
            note_interval: self.keep_interval / 2,
            events_max: self.events_max,
        }
    }
}

/// Maximum number of pins queued for gossip. The overflow is gossiped at the next refresh interval.
const NEWS_MAX: usize = 8_192;

type Decision = Option<Result<PlacementResult, PlacementError>>;

/// State that the handle and the background tasks share.
pub(crate) struct Inner {
    pub options: SessionsOptions,
    pub runtime: Arc<dyn Runtime>,
    pub table: PinTable,
    pub store: Arc<dyn PinStore>,
    pub spread: Arc<dyn PeerGossip>,
    pub view: watch::Receiver<ClusterView>,
    pub store_breaker: StoreBreaker,
    pub new_rooms: RoomRateLimiter,
    pub keep_soon: Notify,
    /// The store incarnation in which all of this node's pins were last written, and the time of that write.
    pub kept_life: AtomicU64,
    pub kept_since: Mutex<RuntimeInstant>,
    pub own_connections: Mutex<NodeConnections>,
    pub drains: Mutex<BTreeMap<UpstreamName, WallTime>>,
    asserted: Mutex<Token>,
    heard: Mutex<BTreeMap<NodeId, PeerConnectionCounts>>,
    status: watch::Receiver<StoreStatus>,
    lives: Option<watch::Receiver<u64>>,
    news: mpsc::Sender<PinUpdate>,
    deciding: Mutex<BTreeMap<PlacementQuery, watch::Receiver<Decision>>>,
}

impl Inner {
    pub(crate) fn token(&self) -> Token {
        self.view.borrow().token.max(*self.asserted.lock())
    }

    pub(crate) fn now(&self) -> RuntimeInstant {
        self.runtime.now()
    }

    pub(crate) async fn timeout<T>(&self, duration: Duration, work: impl Future<Output = T>) -> Option<T> {
        timeout(&*self.runtime, duration, work).await
    }

    pub(crate) async fn timeout_at<T>(
        &self,
        until: RuntimeInstant,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        self.timeout(until.since(self.now()), work).await
    }

    pub(crate) fn store_answers(&self) -> bool {
        self.status.borrow().is_up() && !self.store_breaker.is_slow(self.now())
    }

    pub(crate) fn store_may_have_forgotten(&self) -> bool {
        let Some(lives) = &self.lives else { return false };
        *lives.borrow() != self.kept_life.load(Ordering::Acquire)
            || self.now().since(*self.kept_since.lock()) < self.options.settle
    }

    pub(crate) fn queue_gossip(&self, update: PinUpdate) {
        if self.news.try_send(update).is_err() {
            metrics::counter!("twinsite_sessions_spread_dropped_total").increment(1);
        }
    }

    /// Joins the pending decision for an equal query, or starts one. The decision runs on the service's
    /// runtime, so that a cancelled caller or a stopping core does not abort it for the others. Returns
    /// `None` if too many are pending.
    pub(crate) fn join(
        self: &Arc<Self>,
        query: &PlacementQuery,
        proposal: &UpstreamName,
    ) -> Option<watch::Receiver<Decision>> {
        let key = PlacementQuery { client: None, ..query.clone() };
        let mut deciding = self.deciding.lock();
        if let Some(decision) = deciding.get(&key) {
            return Some(decision.clone());
        }
        if deciding.len() >= self.options.placements_max {
            metrics::counter!("twinsite_sessions_placements_crowded_total").increment(1);
            return None;
        }
        let (sender, decision) = watch::channel(None);
        deciding.insert(key.clone(), decision.clone());
        drop(deciding);
        let (inner, query, proposal) = (Arc::clone(self), query.clone(), proposal.clone());
        self.runtime.spawn(Box::pin(async move {
            let result = inner.decide(&query, proposal).await;
            inner.deciding.lock().remove(&key);
            sender.send_replace(Some(result));
        }));
        Some(decision)
    }

    /// Returns the TTL of connection counts. It tolerates three lost messages.
    pub(crate) fn connections_ttl(&self) -> Duration {
        self.options.keep_interval * 4
    }
}

/// Session placement on one node. Clones share all state; dropping the last clone stops the background tasks.
#[derive(Clone)]
pub struct Sessions {
    inner: Arc<Inner>,
    _keeper: Arc<BackgroundTasks>,
}

impl Sessions {
    /// Starts the service on the current tokio runtime.
    pub fn start(
        options: SessionsOptions,
        store: Arc<dyn PinStore>,
        spread: Arc<dyn PeerGossip>,
        view: watch::Receiver<ClusterView>,
    ) -> Self {
        Self::start_on(Arc::new(TokioAdapter::current()), options, store, spread, view)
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
            lives: store.incarnations(),
            store,
            spread,
            view,
            store_breaker: StoreBreaker::default(),
            new_rooms: RoomRateLimiter::new(options.new_rooms_burst, options.new_rooms_per_second),
            keep_soon: Notify::new(),
            kept_life: AtomicU64::new(u64::MAX),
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
        let keeper = Arc::new(BackgroundTasks::start(&inner, news_queue, inner.lives.clone()));
        Self { inner, _keeper: keeper }
    }

    /// Returns the room's upstream from memory, without waiting. Counts as use of the room. On `None`, call
    /// [`Sessions::place`].
    pub fn remembered(&self, room: RoomKey) -> Option<UpstreamName> {
        self.inner.table.find(room, None).map(|pin| pin.upstream)
    }

    /// Returns a room's upstream, placing the room if needed. An unplaced room gets `proposal`, which comes
    /// from the room's hash and is the same on every node. `replace` names an unhealthy upstream that the
    /// room may leave; a room that has already moved elsewhere stays there.
    ///
    /// Returns within three times [`SessionsOptions::store_timeout`], on any runtime. Concurrent calls for
    /// one room share one decision.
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
        let query = PlacementQuery { room, replace, client };
        if let Some(placed) = self.inner.remembered(&query) {
            return Ok(placed);
        }
        self.inner.decide_in_time(query, proposal).await
    }

    /// Reports rooms with a live tunnel and the tunnel's upstream, which proves their placement. Call it for
    /// every live tunnel about once a second; it is cheap and never waits. Returns the number of tunnels that
    /// contradict their pin. The proxy is notified of those rooms' upstreams again.
    pub fn observe_live(&self, rooms: impl IntoIterator<Item = (RoomKey, UpstreamName)>) -> usize {
        let token = self.inner.token();
        let strays =
            rooms.into_iter().filter(|(room, at)| self.inner.table.touch_live(*room, at, token)).count();
        metrics::gauge!("twinsite_sessions_stray_tunnels").set(strays as f64);
        strays
    }

    /// Marks an upstream as unhealthy. Its rooms are looked up again before their next use, because other
    /// nodes may move them without this node knowing.
    pub fn upstream_lost(&self, upstream: &UpstreamName) {
        self.inner.table.upstream_lost(upstream);
    }

    /// Raises this node's write token and asserts it in the store as soon as the store is reachable. Never
    /// waits. An increase of [`ClusterView::token`] has the same effect automatically.
    pub fn assert_token(&self, token: Token) {
        {
            let mut asserted = self.inner.asserted.lock();
            *asserted = token.max(*asserted);
        }
        self.inner.store.assert_token(self.inner.token());
    }

    /// Handles a gossip message from a peer. Pins beyond [`PIN_BATCH_MAX`] are ignored.
    pub fn receive(&self, gossip: Gossip) {
        for update in gossip.pins.into_iter().take(PIN_BATCH_MAX) {
            self.inner.table.adopt_from_peer(update.room, update.pin, false);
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
        PinFeed { events: self.inner.table.subscribe() }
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
        let mut all: BTreeMap<_, _> =
            heard.iter().map(|(node, heard)| (*node, heard.counts.clone())).collect();
        all.insert(self.inner.options.node, self.inner.own_connections.lock().clone());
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

/// A circuit breaker that keeps requests from waiting for a store that hangs but is not yet marked as down.
#[derive(Debug, Default)]
pub(crate) struct StoreBreaker {
    state: Mutex<(u32, Option<RuntimeInstant>)>,
}

/// Number of consecutive timeouts that opens the breaker.
const SLOW_AFTER: u32 = 2;
/// Time for which the breaker stays open.
const SLOW_PAUSE: Duration = Duration::from_millis(250);

impl StoreBreaker {
    pub(crate) fn note_timeout(&self, now: RuntimeInstant) {
        let mut state = self.state.lock();
        state.0 += 1;
        if state.0 >= SLOW_AFTER {
            state.1 = Some(now + SLOW_PAUSE);
        }
    }

    pub(crate) fn note_answer(&self) {
        *self.state.lock() = (0, None);
    }

    fn is_slow(&self, now: RuntimeInstant) -> bool {
        self.state.lock().1.is_some_and(|until| now < until)
    }
}
