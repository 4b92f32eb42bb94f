//! Accepts, drains and closes the connections of floating IPs.

use super::Proxy;
use crate::accept::group::{CloseMode, ConnectionCounts, CounterKind, Group, Phase};
use crate::accept::lease_check::LeaseCheck;
use crate::runtime::cores::AcceptedConnection;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::FloatingIpName;
use twinsite_model::spec::Scheme;

/// Maximum time for connections to close gracefully.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Polling interval while waiting for an address to drain.
const DRAIN_POLL: Duration = Duration::from_millis(10);

impl Proxy {
    /// Serves a connection to a floating IP for as long as the lease is held.
    pub fn accept_floating(&self, stream: TcpStream, authority: Arc<dyn LeaseCheck>) {
        let table = self.inner.table.load();
        let Some(core) = self.inner.cores.least_busy() else { return };
        let port = stream.local_addr().ok().map(|at| at.port());
        let scheme = port.map_or(Scheme::Http, |port| table.scheme_at(authority.ip(), port));
        if let (Some(port), Ok(client)) = (port, stream.peer_addr()) {
            self.inner.clients.note(authority.ip(), port, client.ip());
        }
        let is_clear = scheme == Scheme::Http;
        let Some(permit) = self.inner.admission.acquire(&core.taken, &stream, &table.limits, is_clear) else {
            return;
        };
        let group = self.group_of(authority);
        let counted = group.count(CounterKind::Connection);
        let open = self.inner.connections.track(&stream, &group);
        core.give(AcceptedConnection { stream, scheme, group, counted, permit, open });
    }

    fn group_of(&self, authority: Arc<dyn LeaseCheck>) -> Arc<Group> {
        let mut floating = self.floating();
        if let Some(group) = floating.groups.get(authority.ip()) {
            let same = group.authority.as_ref().is_some_and(|known| known.token() == authority.token());
            if same && !matches!(group.phase(), Phase::Closed(_)) {
                return Arc::clone(group);
            }
            group.set_phase(Phase::Closed(CloseMode::Involuntary));
        }
        let group = Group::new(Some(Arc::clone(&authority)));
        if floating.drains.contains(authority.ip()) {
            group.set_phase(Phase::Draining(None));
        }
        floating.groups.insert(authority.ip().clone(), Arc::clone(&group));
        group
    }

    pub(super) fn group(&self, ip: &FloatingIpName) -> Option<Arc<Group>> {
        self.floating().groups.get(ip).cloned()
    }

    /// Drains a floating IP until the drain is cancelled. Responses ask clients to reconnect. Tunnels stay until
    /// the address closes, because their clients would otherwise return to this node and be closed again.
    pub fn drain_floating(&self, ip: &FloatingIpName) {
        let mut floating = self.floating();
        floating.drains.insert(ip.clone());
        if let Some(group) = floating.groups.get(ip).filter(|group| group.phase() == Phase::Open) {
            group.set_phase(Phase::Draining(None));
        }
    }

    /// Waits until a floating IP has no request other than event streams.
    pub async fn drained(&self, ip: &FloatingIpName) {
        while self.group(ip).map(|group| group.load()).is_some_and(|load| load.requests > load.event_streams)
        {
            tokio::time::sleep(DRAIN_POLL).await;
        }
    }

    /// Cancels a drain.
    pub fn undrain_floating(&self, ip: &FloatingIpName) {
        let mut floating = self.floating();
        floating.drains.remove(ip);
        if let Some(group) =
            floating.groups.get(ip).filter(|group| matches!(group.phase(), Phase::Draining(_)))
        {
            group.set_phase(Phase::Open);
        }
    }

    /// Returns the counts of open connections, requests and tunnels at a floating IP.
    pub fn in_flight(&self, ip: &FloatingIpName) -> ConnectionCounts {
        self.group(ip).map(|group| group.load()).unwrap_or_default()
    }

    /// Closes all connections of a floating IP. Aborts those that have not closed gracefully within `timeout`,
    /// or at most half a second.
    ///
    /// Returns only when no socket is left, however long that takes. Reporting an open socket as closed would
    /// let two nodes respond.
    pub async fn close_floating(&self, ip: &FloatingIpName, closing: CloseMode, timeout: Duration) {
        let Some(group) = self.group(ip) else { return };
        group.set_phase(Phase::Closed(closing));
        if tokio::time::timeout(timeout.min(CLOSE_TIMEOUT), group.empty()).await.is_err() {
            tracing::warn!(%ip, left = group.load().connections, "connections did not close in time; aborting them");
            group.set_phase(Phase::Closed(CloseMode::Involuntary));
            group.empty().await;
        }
        let mut floating = self.floating();
        if floating.groups.get(ip).is_some_and(|known| Arc::ptr_eq(known, &group)) {
            floating.groups.remove(ip);
        }
    }
}
