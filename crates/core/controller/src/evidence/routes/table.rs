//! The routes of a specification, indexed so that a judgement need not visit the working ones.

use std::collections::{BTreeMap, BTreeSet};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterSpec, RouteId, UpstreamName};

/// The upstreams that one or more routes share.
#[derive(Debug)]
pub(crate) struct Pool {
    /// The position in the table.
    pub(super) id: usize,
    pub(crate) upstreams: Vec<UpstreamName>,
    /// Whether only an upstream that passes its probe gets clients. Any other pool tries all
    /// upstreams when none passes.
    pub(crate) is_primary_only: bool,
    pub(super) routes: Vec<RouteId>,
}

/// The routes that forward or serve files. Redirects and fixed responses cannot fail, and are no
/// service of their own.
#[derive(Debug, Default)]
pub(crate) struct RouteTable {
    pools: Vec<Pool>,
    /// The pool of each route; `None` for a route with files.
    routes: BTreeMap<RouteId, Option<usize>>,
    /// The pools by their first upstream. A pool can fail only if that upstream does. A pool with
    /// a writer is listed under each upstream, because it fails with any writer.
    pools_by_upstream: BTreeMap<UpstreamName, Vec<usize>>,
    /// The port of each TCP route.
    tcp_ports: BTreeMap<RouteId, u16>,
    /// The ports at which a TCP route takes every connection.
    ports_without_http: BTreeSet<u16>,
}

impl RouteTable {
    pub(crate) fn new(spec: &ClusterSpec) -> Self {
        let mut table = Self::default();
        let mut sharing = BTreeMap::<_, Vec<_>>::new();

        for route in &spec.routes {
            let id = RouteId::Http(route.name.clone());
            if route.files.is_some() {
                table.routes.insert(id, None);
            } else if route.redirect.is_none() && route.respond.is_none() {
                sharing
                    .entry((&route.upstreams, false))
                    .or_default()
                    .push(id);
            }
        }

        for route in &spec.tcp_routes {
            let id = RouteId::Tcp(route.name.clone());
            table.tcp_ports.insert(id.clone(), route.port);
            if route.server_names.is_empty() && route.alpn.is_empty() {
                table.ports_without_http.insert(route.port);
            }
            sharing
                .entry((&route.upstreams, route.primary_only))
                .or_default()
                .push(id);
        }

        for ((named, is_primary_only), routes) in sharing {
            // A route that names no upstream uses all.
            let upstreams = if named.is_empty() {
                spec.http_upstreams().map(|it| it.name.clone()).collect()
            } else {
                named.clone()
            };
            table.add_pool(upstreams, is_primary_only, routes);
        }

        table
    }

    fn add_pool(
        &mut self,
        upstreams: Vec<UpstreamName>,
        is_primary_only: bool,
        routes: Vec<RouteId>,
    ) {
        if upstreams.is_empty() {
            return;
        }

        let id = self.pools.len();
        let watched = if is_primary_only { upstreams.len() } else { 1 };
        for upstream in &upstreams[..watched] {
            self.pools_by_upstream
                .entry(upstream.clone())
                .or_default()
                .push(id);
        }
        self.routes
            .extend(routes.iter().map(|route| (route.clone(), Some(id))));
        self.pools.push(Pool {
            id,
            upstreams,
            is_primary_only,
            routes,
        });
    }

    /// Returns the upstreams of a route that forwards.
    pub(crate) fn pool(&self, route: &RouteId) -> Option<&Pool> {
        let id = (*self.routes.get(route)?)?;
        self.pools.get(id)
    }

    pub(super) fn pools_watching(&self, upstream: &UpstreamName) -> impl Iterator<Item = &Pool> {
        let ids = self.pools_by_upstream.get(upstream).into_iter().flatten();
        ids.map(|id| &self.pools[*id])
    }

    /// Returns the HTTP and TCP routes that the clients of an address can meet.
    pub(super) fn routes_at(&self, ip: &FloatingIpSpec) -> impl Iterator<Item = &RouteId> {
        self.routes.keys().filter(|route| self.is_at(ip, route))
    }

    /// Whether the clients of an address can meet a route. A removed route is at no address.
    pub(crate) fn is_at(&self, ip: &FloatingIpSpec, route: &RouteId) -> bool {
        match route {
            RouteId::Http(_) => {
                let speaks_http = ip
                    .ports
                    .iter()
                    .any(|port| !self.ports_without_http.contains(port));
                speaks_http && self.routes.contains_key(route)
            }
            RouteId::Tcp(_) => self
                .tcp_ports
                .get(route)
                .is_some_and(|port| ip.ports.contains(port)),
            // A second entrance only forwards to the service of the first.
            RouteId::Program => ip.joins.is_none(),
        }
    }
}
