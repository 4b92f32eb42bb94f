//! State that requests share, per core and per connection.

use crate::accept::admission::{Admission, ConnectionPermit};
use crate::accept::client_timeouts::ClientTimeouts;
use crate::accept::connection_tracker::TrackedConnection;
use crate::accept::group::{CountGuard, Group};
use crate::accept::tls::Tls;
use crate::balance::RoundRobin;
use crate::balance::hash_cache::HashCache;
use crate::balance::live_rooms::LiveRooms;
use crate::balance::rooms::RoomDirectory;
use crate::balance::sticky::SidTable;
use crate::exchange::address_text::AddressText;
use crate::exchange::login::BoundConnection;
use crate::exchange::pool::Pool;
use crate::exchange::retries::RetryBudget;
use crate::observe::access_log::AccessLog;
use crate::observe::outcomes::{OutcomeCounters, OutcomeMonitor};
use crate::options::ProxyOptions;
use crate::route::basic_auth::PasswordChecker;
use crate::route::table::{RoutingTable, Upstream};
use crate::tunnel::PendingTunnel;
use arc_swap::ArcSwap;
use arc_swap::cache::Cache;
use http::{HeaderValue, StatusCode};
use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{Semaphore, broadcast};
use twinsite_model::UpstreamName;
use twinsite_model::spec::{HealthSpec, Scheme};

/// State shared by all requests on one core.
pub(crate) struct Core {
    pub(crate) options: Arc<ProxyOptions>,
    pub(crate) number: usize,
    pub(crate) access_log: Option<AccessLog>,
    pub(crate) name_header: HeaderValue,
    pub(crate) rooms: Arc<dyn RoomDirectory>,
    pub(crate) pool: Rc<Pool>,
    pub(crate) turns: RoundRobin,
    pub(crate) retries: RetryBudget,
    pub(crate) live: Arc<LiveRooms>,
    pub(crate) sids: Arc<SidTable>,
    pub(crate) tls: Arc<Tls>,
    pub(crate) handshake_turns: Semaphore,
    pub(crate) passwords: Arc<PasswordChecker>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) table: RefCell<Cache<Arc<ArcSwap<RoutingTable>>, Arc<RoutingTable>>>,
    pub(crate) failures: broadcast::Sender<UpstreamName>,
    pub(crate) outcomes: OutcomeCounters,
    pub(crate) monitor: Arc<OutcomeMonitor>,
    pub(crate) answers: [metrics::Counter; 5],
}

impl Core {
    pub(crate) fn table(&self) -> Arc<RoutingTable> {
        Arc::clone(self.table.borrow_mut().load())
    }

    /// Counts a response by its status class.
    pub(crate) fn count(&self, status: StatusCode) {
        let class = usize::from(status.as_u16() / 100).clamp(1, 5) - 1;
        self.answers[class].increment(1);
    }

    /// Records a failed request to this upstream, which may eject it.
    pub(crate) fn failed(&self, upstream: &Upstream, health: &HealthSpec) {
        if upstream.load.outlier_detector.record_failure(health) {
            tracing::warn!(
                upstream = %upstream.name,
                "upstream ejected temporarily: its requests fail on this node"
            );
            let name = upstream.name.to_string();
            metrics::counter!("twinsite_upstream_ejections_total", "upstream" => name).increment(1);
        }
        self.suspect(upstream);
    }

    /// Brings the next probe of an upstream forward.
    pub(crate) fn suspect(&self, upstream: &Upstream) {
        let _nobody_listens = self.failures.send(upstream.name.clone());
    }
}

/// State shared by all requests on one connection.
pub(crate) struct Context {
    pub(crate) client: SocketAddr,
    /// The client's address, formatted once for all requests.
    pub(crate) address: AddressText,
    pub(crate) port: u16,
    pub(crate) local_ip: IpAddr,
    pub(crate) scheme: Scheme,
    pub(crate) group: Arc<Group>,
    pub(crate) timeouts: Rc<ClientTimeouts>,
    pub(crate) guard: Rc<ConnectionGuard>,
    pub(crate) login: RefCell<Option<Box<BoundConnection>>>,
    pub(crate) hash_cache: HashCache,
    /// Set by a request that an upstream has upgraded.
    pub(crate) pending_tunnel: Cell<Option<Box<PendingTunnel>>>,
}

/// The guards that a client socket holds while it is open, also as a tunnel. Dropped only after the
/// socket.
pub(crate) struct ConnectionGuard {
    /// `None` at a node's own addresses. Dropped first, so that the close is already recorded when
    /// the group's count reaches zero.
    pub(crate) _open: Option<TrackedConnection>,
    pub(crate) _counted: CountGuard,
    pub(crate) permit: ConnectionPermit,
}
