//! Which connections of TCP routes may exist. Such a connection is a *session*.
//!
//! The rules outlive tables, and each session watches them. A route with `primary_only` follows the
//! node's orders: they name the writer for new sessions, and the *deposed* servers.

use super::{RoutingTable, TcpRoute, Upstream};
use rustix::time::{ClockId, clock_gettime};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use twinsite_connector::ConnectTarget;
use twinsite_model::spec::{TcpRouteSpec, UpstreamSpec};
use twinsite_model::state::writer::{NewClients, WriterOrders};
use twinsite_model::{BootTime, ClusterSpec, FloatingIpName, UpstreamName};

/// Longest wait of a new client for a writer. It covers a change that waits for a lost node.
const WRITER_WAIT_MAX: Duration = Duration::from_secs(5);
const WRITER_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(crate) struct SessionRules {
    pub(crate) spec: Option<Arc<ClusterSpec>>,
    pub(crate) orders: WriterOrders,
}

/// The facts by which the rules judge one session.
pub(crate) struct Session {
    route: Arc<TcpRouteSpec>,
    upstream: UpstreamName,
    target: Arc<ConnectTarget>,
    client: IpAddr,
    ip: Option<FloatingIpName>,
    /// The last specification that allowed the session.
    spec: Option<Arc<ClusterSpec>>,
    rules: watch::Receiver<SessionRules>,
}

impl RoutingTable {
    /// Begins a session that this table has routed.
    pub(crate) fn session(
        &self,
        route: &TcpRoute,
        upstream: &Upstream,
        client: IpAddr,
        ip: Option<&FloatingIpName>,
    ) -> Session {
        Session {
            route: Arc::clone(&route.spec),
            upstream: upstream.name.clone(),
            target: Arc::clone(&upstream.target),
            client,
            ip: ip.cloned(),
            spec: self.state.spec.clone(),
            rules: self.session_rules.subscribe(),
        }
    }

    /// Returns the server for a new client of a route with `primary_only`. Waits during a change.
    pub(crate) async fn writer(&self, route: &TcpRoute) -> Option<&Upstream> {
        let deadline = Instant::now() + WRITER_WAIT_MAX;
        loop {
            match self.new_clients(route) {
                NewClients::Connect { upstream, until } if is_ahead(until) => {
                    return self.upstream(&upstream);
                }
                NewClients::Reset => return None,
                _ if Instant::now() >= deadline => return None,
                _ => sleep(WRITER_POLL_INTERVAL).await,
            }
        }
    }

    fn new_clients(&self, route: &TcpRoute) -> NewClients {
        let rules = self.session_rules.borrow();
        let order = rules.orders.get(&route.spec.name);
        order.map_or(NewClients::Wait, |order| order.new_clients.clone())
    }

    /// Whether any route of an upstream has deposed it.
    pub(crate) fn is_deposed(&self, upstream: &Upstream) -> bool {
        let rules = self.session_rules.borrow();
        upstream.may_be_replica
            && self.tcp_routes.iter().any(|route| {
                route.spec.upstreams.contains(&upstream.name)
                    && rules.deposes(&route.spec, &upstream.target)
            })
    }
}

fn is_ahead(deadline: BootTime) -> bool {
    Duration::try_from(clock_gettime(ClockId::Boottime)).is_ok_and(|now| now < deadline.0)
}

impl SessionRules {
    fn deposes(&self, route: &TcpRouteSpec, server: &ConnectTarget) -> bool {
        let order = self.orders.get(&route.name);
        order.is_some_and(|order| order.deposed.contains(&server.address))
    }
}

impl Session {
    /// Completes when the session must end.
    pub(crate) async fn revoked(&mut self) {
        while self.review() {
            if self.rules.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns whether the newest rules allow the session.
    fn review(&mut self) -> bool {
        let rules = self.rules.borrow_and_update();
        if rules.deposes(&self.route, &self.target) {
            return false;
        }

        let before = std::mem::replace(&mut self.spec, rules.spec.clone());
        drop(rules);
        match (&before, &self.spec) {
            (Some(before), Some(spec)) if !Arc::ptr_eq(before, spec) => {
                let has_lost_port = self.has_port_in(before) && !self.has_port_in(spec);
                !has_lost_port && self.has_route_in(spec)
            }
            _ => true,
        }
    }

    fn has_port_in(&self, spec: &ClusterSpec) -> bool {
        let ip = self.ip.as_ref().and_then(|ip| spec.floating_ip(ip));
        ip.is_some_and(|ip| ip.ports.contains(&self.route.port))
    }

    /// Whether the route still leads this client from this port to this server.
    fn has_route_in(&self, spec: &ClusterSpec) -> bool {
        // A former process knows a dynamic upstream only as it is written.
        let is_own_server = |upstream: &UpstreamSpec| {
            upstream.address == self.target.address
                || (upstream.dynamic && upstream.stands_for(self.upstream.as_str()))
        };

        spec.tcp_routes.iter().any(|route| {
            let mut servers = route
                .upstreams
                .iter()
                .filter_map(|name| spec.upstream(name));
            route.name == self.route.name
                && route.port == self.route.port
                && route.admits(self.client)
                && servers.any(is_own_server)
        })
    }
}
