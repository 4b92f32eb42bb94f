//! The probes and the proxy of a node, for a route with `primary_only`.

use super::probe_model::Health;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::watch;
use twinsite_cluster_tasks::{RoleClaim, WriterHost};
use twinsite_model::UpstreamName;
use twinsite_model::state::writer::WriterOrders;

pub(super) struct SimWriterHost {
    pub(super) health: watch::Receiver<Health>,
    pub(super) orders: Arc<Mutex<WriterOrders>>,
}

impl WriterHost for SimWriterHost {
    fn claim(&self, upstream: &UpstreamName) -> RoleClaim {
        match self.health.borrow().get(upstream) {
            Some(true) => RoleClaim::Primary,
            Some(false) => RoleClaim::Denied,
            None => RoleClaim::Unprobed,
        }
    }

    fn enforce(&self, orders: WriterOrders) {
        *self.orders.lock() = orders;
    }

    /// Simulated connections end with the order.
    fn may_use_deposed(&self) -> bool {
        false
    }
}
