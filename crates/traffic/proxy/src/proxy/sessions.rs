//! Sets the rules for the sessions of TCP routes. A deposed server of a route with `primary_only`
//! must have none.

use super::Proxy;
use crate::route::table::{RoutingTable, Upstream, UpstreamLoad};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use twinsite_model::state::writer::WriterOrders;
use twinsite_model::{ClusterSpec, UpstreamName};

impl Proxy {
    /// Ends the sessions whose server, route, port or client a specification does not have.
    pub fn end_sessions_outside(&self, spec: Arc<ClusterSpec>) {
        let table = self.inner.table.load();
        table
            .session_rules
            .send_modify(|rules| rules.spec = Some(spec));
    }

    /// Replaces the orders for the routes with `primary_only`.
    pub fn set_writers(&self, orders: WriterOrders) {
        let table = self.inner.table.load();
        table.session_rules.send_if_modified(|rules| {
            // Most orders only extend a deadline, and must not wake every session.
            let concerns_sessions = orders.iter().any(|(route, order)| {
                rules
                    .orders
                    .get(route)
                    .is_none_or(|known| known.deposed != order.deposed)
            });
            rules.orders = orders;
            concerns_sessions
        });
    }

    /// Ends all sessions of the routes with `primary_only`, in a process that accepts no new ones.
    pub fn give_up_writers(&self) {
        for upstream in possible_primaries(&self.inner.table.load()) {
            upstream.load.set_given_up(true);
        }
    }

    pub fn is_deposed(&self, name: &UpstreamName) -> bool {
        let table = self.inner.table.load();
        table.upstream(name).is_some_and(|it| table.is_deposed(it))
    }

    /// Whether a deposed or removed server still has a session, including the adopted ones.
    pub fn uses_deposed(&self) -> bool {
        let mut removed = self.inner.removed_primaries.lock();
        removed.retain(|load| has_sessions(load));

        let table = self.inner.table.load();
        let is_stray = |it: &Upstream| has_sessions(&it.load) && table.is_deposed(it);
        !removed.is_empty() || possible_primaries(&table).any(is_stray)
    }

    pub(super) fn note_removed_primaries(&self, former: &RoutingTable, table: &RoutingTable) {
        let stays = |load| possible_primaries(table).any(|it| Arc::ptr_eq(&it.load, load));
        let loads = possible_primaries(former).map(|it| &it.load);
        let removed = loads.filter(|load| has_sessions(load) && !stays(*load));
        self.inner.removed_primaries.lock().extend(removed.cloned());
    }
}

fn possible_primaries(table: &RoutingTable) -> impl Iterator<Item = &Upstream> {
    table.upstreams.iter().filter(|it| it.may_be_replica)
}

fn has_sessions(load: &UpstreamLoad) -> bool {
    load.tunnels.load(Ordering::Relaxed) > 0
}
