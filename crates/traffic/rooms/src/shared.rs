//! The state that the service and its background tasks share.

use crate::gossip::PeerGossip;
use crate::memory::PinTable;
use crate::new_rooms::RoomRateLimiter;
use crate::options::{ClusterView, SessionsOptions};
use crate::pin::{NodeConnections, PeerConnectionCounts, PinUpdate};
use crate::query::{PlacementError, PlacementQuery, PlacementResult};
use crate::runtime::{Runtime, RuntimeInstant, timeout};
use crate::store::{PinStore, StoreStatus};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use twinsite_model::{NodeId, SessionToken, UpstreamName, WallTime};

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
    /// The store incarnation in which all of this node's pins were last written, and the time of
    /// that write.
    pub kept_incarnation: AtomicU64,
    pub kept_since: Mutex<RuntimeInstant>,
    pub own_connections: Mutex<NodeConnections>,
    pub drains: Mutex<BTreeMap<UpstreamName, WallTime>>,
    pub(crate) asserted: Mutex<SessionToken>,
    pub(crate) heard: Mutex<BTreeMap<NodeId, PeerConnectionCounts>>,
    pub(crate) status: watch::Receiver<StoreStatus>,
    pub(crate) incarnations: Option<watch::Receiver<u64>>,
    pub(crate) news: mpsc::Sender<PinUpdate>,
    pub(crate) deciding: Mutex<BTreeMap<PlacementQuery, watch::Receiver<Decision>>>,
}

impl Inner {
    pub(crate) fn token(&self) -> SessionToken {
        self.view.borrow().token.max(*self.asserted.lock())
    }

    pub(crate) fn now(&self) -> RuntimeInstant {
        self.runtime.now()
    }

    pub(crate) async fn timeout<T>(
        &self,
        duration: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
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
        let Some(incarnations) = &self.incarnations else {
            return false;
        };
        *incarnations.borrow() != self.kept_incarnation.load(Ordering::Acquire)
            || self.now().since(*self.kept_since.lock()) < self.options.settle
    }

    pub(crate) fn queue_gossip(&self, update: PinUpdate) {
        if self.news.try_send(update).is_err() {
            metrics::counter!("twinsite_sessions_spread_dropped_total").increment(1);
        }
    }

    /// Joins the pending decision for an equal query, or starts one. The decision runs on the
    /// service's runtime, so that a cancelled caller or a stopping core does not abort it for the
    /// others. Returns `None` if too many are pending.
    pub(crate) fn join(
        self: &Arc<Self>,
        query: &PlacementQuery,
        proposal: &UpstreamName,
    ) -> Option<watch::Receiver<Decision>> {
        let key = PlacementQuery {
            client: None,
            ..query.clone()
        };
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
        let inner = Arc::clone(self);
        let query = query.clone();
        let proposal = proposal.clone();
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

/// A circuit breaker that keeps requests from waiting for a store that hangs but is not yet marked
/// as down.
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
