//! State that requests share: of their core and of their connection.

use crate::access_log::AccessLog;
use crate::admission::{Admission, Seat};
use crate::balance::Turns;
use crate::client_io::Waiting;
use crate::group::{Counted, Group};
use crate::live_rooms::LiveRooms;
use crate::open::OpenConnection;
use crate::options::ProxyOptions;
use crate::pool::Pool;
use crate::retries::RetryBudget;
use crate::rooms::Rooms;
use crate::sticky::SidTable;
use crate::table::{RoutingTable, Upstream};
use crate::tls::Tls;
use arc_swap::ArcSwap;
use arc_swap::cache::Cache;
use http::{HeaderValue, StatusCode};
use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::broadcast;
use twinsite_model::UpstreamName;
use twinsite_model::spec::{HealthSpec, Scheme};

/// What requests on one core share.
pub(crate) struct Core {
    pub(crate) options: Arc<ProxyOptions>,
    pub(crate) number: usize,
    pub(crate) access_log: Option<AccessLog>,
    pub(crate) name_header: HeaderValue,
    pub(crate) rooms: Arc<dyn Rooms>,
    pub(crate) pool: Rc<Pool>,
    pub(crate) turns: Turns,
    pub(crate) retries: RetryBudget,
    pub(crate) live: Arc<LiveRooms>,
    pub(crate) sids: Arc<SidTable>,
    pub(crate) tls: Arc<Tls>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) table: RefCell<Cache<Arc<ArcSwap<RoutingTable>>, Arc<RoutingTable>>>,
    pub(crate) failures: broadcast::Sender<UpstreamName>,
    pub(crate) answers: [metrics::Counter; 5],
}

impl Core {
    /// The table in force.
    pub(crate) fn table(&self) -> Arc<RoutingTable> {
        Arc::clone(self.table.borrow_mut().load())
    }

    /// Counts an answer.
    pub(crate) fn count(&self, status: StatusCode) {
        let class = usize::from(status.as_u16() / 100).clamp(1, 5) - 1;
        self.answers[class].increment(1);
    }

    /// A request could not be answered by this upstream.
    pub(crate) fn failed(&self, upstream: &Upstream, health: &HealthSpec) {
        if upstream.load.strikes.strike(health) {
            tracing::warn!(upstream = %upstream.name, "left out for a while: its requests fail here");
            metrics::counter!("twinsite_upstream_ejections_total", "upstream" => upstream.name.to_string())
                .increment(1);
        }
        self.suspect(upstream);
    }

    /// Brings the next probe of an upstream forward.
    pub(crate) fn suspect(&self, upstream: &Upstream) {
        let _nobody_listens = self.failures.send(upstream.name.clone());
    }
}

/// What is known of a connection.
pub(crate) struct Context {
    pub(crate) client: SocketAddr,
    /// Its address as headers have it.
    pub(crate) address: HeaderValue,
    pub(crate) port: u16,
    pub(crate) scheme: Scheme,
    pub(crate) group: Arc<Group>,
    pub(crate) token_header: Option<HeaderValue>,
    pub(crate) waiting: Arc<Waiting>,
    pub(crate) place: Rc<Place>,
}

/// What a client's socket takes up as long as it is open, as a tunnel too: dropped only after it.
pub(crate) struct Place {
    /// None at a node's own addresses. The first to go: whoever sees that nothing is left finds it noted.
    pub(crate) _open: Option<OpenConnection>,
    pub(crate) _counted: Counted,
    pub(crate) seat: Seat,
}
