//! Accepts, drains and closes the connections of floating IPs.

use super::Proxy;
use crate::accept::group::{CloseMode, ConnectionCounts, CountGuard, CounterKind, Group, Phase};
use crate::accept::lease_check::LeaseCheck;
use crate::accept::listeners::Endpoints;
use crate::accept::port_role::PortRole;
use crate::runtime::cores::AcceptedConnection;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use twinsite_model::FloatingIpName;

/// Maximum time for connections to close gracefully.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Polling interval while waiting for an address to drain.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The connections of one address under one token. Both groups get the same lease and phase, so a
/// check of `keepable` stands for both.
#[derive(Clone)]
pub(super) struct AddressGroups {
    /// The connections that a handover takes.
    pub(super) keepable: Arc<Group>,
    /// Rejected clients, and clients on this host or in its containers. They close when the address
    /// leaves.
    transient: Arc<Group>,
}

impl AddressGroups {
    pub(super) const fn both(&self) -> [&Arc<Group>; 2] {
        [&self.keepable, &self.transient]
    }

    fn set_phase(&self, phase: Phase) {
        self.both()
            .into_iter()
            .for_each(|group| group.set_phase(phase));
    }
}

impl Proxy {
    /// Returns the runtime of the core on which a new listener of a floating IP should accept;
    /// `None` until that core runs.
    pub fn runtime_for_listener(&self) -> Option<Handle> {
        self.inner.cores.least_busy()?.runtime.get().cloned()
    }

    /// Serves a non-blocking connection to a floating IP for as long as the lease is held. Its
    /// listener needs [`crate::configure_listener`].
    ///
    /// The call only passes the connection to the least busy core. `server` is the local address.
    pub fn accept_floating(
        &self,
        stream: TcpStream,
        client: SocketAddr,
        server: SocketAddr,
        lease: &Arc<dyn LeaseCheck>,
    ) {
        let table = self.inner.table.load();
        // The proxy starts with at least one core, so this always finds one.
        let Some(core) = self.inner.cores.least_busy() else {
            return;
        };

        let ends = Endpoints { client, server };
        let role = table.port_role(table.scheme_at(lease.ip(), server.port()), server.port());

        // The node reports its newest clients as evidence that the address is reachable. Even a
        // client that is rejected below is such evidence.
        self.inner
            .clients
            .record_connection(lease.ip(), server.port(), client.ip());

        // At the connection limit, a rejected client may get a permit only for an overload
        // response. That response is plain HTTP. Without any permit, the connection closes here.
        let is_plain_http = role == PortRole::Http;
        let Some(permit) = self.inner.admission.acquire(
            &core.taken,
            &stream,
            client.ip(),
            role.service(server.port()),
            &table.limits,
            is_plain_http,
        ) else {
            return;
        };

        // A handover relays through another host, which cannot reach a client on this host or in
        // its containers (`is_inner`). A rejected client only gets its overload response, so it is
        // not kept either.
        let is_remote = server.ip() != client.ip() && !self.inner.clients.is_inner(client.ip());
        let (group, counted) = self.join_group(lease, is_remote && !permit.is_for_rejection());

        // The next owner of the address may have to tell this client that its connection is gone.
        let open = self
            .inner
            .connections
            .track((client, server.port()), &group);
        core.assign(AcceptedConnection {
            stream,
            ends,
            role,
            group,
            counted,
            permit,
            open,
        });
    }

    /// Adds a new connection to a group of its address. A new token gets new groups. The connection
    /// counts in the returned group until the guard is dropped.
    ///
    /// The count rises under the lock that a handover takes too. Otherwise the connection could
    /// join a group just as that group stops checking the lease.
    fn join_group(
        &self,
        lease: &Arc<dyn LeaseCheck>,
        is_keepable: bool,
    ) -> (Arc<Group>, CountGuard) {
        let join = |groups: &AddressGroups| {
            let group = if is_keepable {
                &groups.keepable
            } else {
                &groups.transient
            };
            (Arc::clone(group), group.count(CounterKind::Connection))
        };

        let mut floating = self.floating();
        if let Some(groups) = floating.groups.get(lease.ip()) {
            let has_same_token = groups
                .keepable
                .lease
                .as_ref()
                .is_some_and(|known| known.token() == lease.token());
            if has_same_token && !matches!(groups.keepable.phase(), Phase::Closed(_)) {
                return join(groups);
            }

            // These groups are closed, or belong to another token. Once replaced, they cannot be
            // reached for a close, so their connections must end now. `Involuntary` lets them send
            // no more bytes.
            groups.set_phase(Phase::Closed(CloseMode::Involuntary));
        }

        let [keepable, transient] = [(); 2].map(|()| Group::new(Some(Arc::clone(lease))));
        let groups = AddressGroups {
            keepable,
            transient,
        };

        // A drain may have begun before the address had any group. `None` leaves its tunnels open.
        if floating.drains.contains(lease.ip()) {
            groups.set_phase(Phase::Draining(None));
        }

        let joined = join(&groups);
        floating.groups.insert(lease.ip().clone(), groups);
        joined
    }

    pub(super) fn groups(&self, ip: &FloatingIpName) -> Option<AddressGroups> {
        self.floating().groups.get(ip).cloned()
    }

    /// Drains a floating IP until the drain is cancelled. Responses ask clients to reconnect.
    /// Tunnels stay until the address closes, because their clients would otherwise return to this
    /// node and be closed again.
    pub fn drain_floating(&self, ip: &FloatingIpName) {
        let mut floating = self.floating();
        floating.drains.insert(ip.clone());
        if let Some(groups) = floating.groups.get(ip)
            && groups.keepable.phase() == Phase::Open
        {
            groups.set_phase(Phase::Draining(None));
        }
    }

    /// Waits until a floating IP has no request other than event streams. With `keeps`, the
    /// requests that a handover takes do not count.
    pub async fn drained(&self, ip: &FloatingIpName, keeps: bool) {
        let load = || {
            if keeps {
                self.groups(ip).map(|it| it.transient.load())
            } else {
                Some(self.in_flight(ip))
            }
        };
        while load().is_some_and(|load| load.requests > load.event_streams) {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// Cancels a drain.
    pub fn undrain_floating(&self, ip: &FloatingIpName) {
        let mut floating = self.floating();
        floating.drains.remove(ip);
        if let Some(groups) = floating.groups.get(ip)
            && matches!(groups.keepable.phase(), Phase::Draining(_))
        {
            groups.set_phase(Phase::Open);
        }
    }

    /// Returns the counts of open connections, requests and tunnels at a floating IP.
    pub fn in_flight(&self, ip: &FloatingIpName) -> ConnectionCounts {
        self.groups(ip)
            .iter()
            .flat_map(AddressGroups::both)
            .map(|group| group.load())
            .sum()
    }

    /// Returns the number of tunnels at floating IPs whose clients are on this host. No move keeps
    /// them.
    pub fn local_tunnels(&self) -> u32 {
        let floating = self.floating();
        let groups = floating.groups.values();
        groups.map(|groups| groups.transient.load().tunnels).sum()
    }

    /// Closes all connections of a floating IP, except kept ones. Aborts those that have not closed
    /// gracefully within `timeout`, or at most half a second.
    ///
    /// Returns only when no socket is left, however long that takes. Reporting an open socket as
    /// closed would let two nodes respond.
    pub async fn close_floating(&self, ip: &FloatingIpName, closing: CloseMode, timeout: Duration) {
        let Some(groups) = self.groups(ip) else {
            return;
        };

        close_groups(&groups.both(), closing, timeout).await;

        // A new connection may have replaced the groups during the wait.
        let mut floating = self.floating();
        if let Some(known) = floating.groups.get(ip)
            && Arc::ptr_eq(&known.transient, &groups.transient)
        {
            floating.groups.remove(ip);
        }
    }
}

/// Closes the connections of some groups, and aborts those that are left after `timeout`.
pub(super) async fn close_groups(groups: &[&Arc<Group>], closing: CloseMode, timeout: Duration) {
    let close = async |closing| {
        for group in groups {
            group.set_phase(Phase::Closed(closing));
        }
        for group in groups {
            group.empty().await;
        }
    };

    let graceful = tokio::time::timeout(timeout.min(CLOSE_TIMEOUT), close(closing)).await;
    if graceful.is_err() {
        let left = groups
            .iter()
            .map(|group| group.load().connections)
            .sum::<u32>();
        tracing::warn!(left, "connections did not close in time; aborting them");
        close(CloseMode::Involuntary).await;
    }
}
