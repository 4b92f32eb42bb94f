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
    /// Whether only its upstreams at the application site get clients.
    pub(super) is_at_one_site: bool,
    pub(super) routes: Vec<RouteId>,
}

/// The routes that forward or serve files. Redirects and fixed responses cannot fail, and are no
/// service of their own.
#[derive(Debug, Default)]
pub(crate) struct RouteTable {
    pools: Vec<Pool>,
    /// The pool of each route; `None` for a route with files.
    routes: BTreeMap<RouteId, Option<usize>>,
    /// The pools by their first upstream. A pool can fail only if that upstream does. A pool that
    /// uses only a writer or one site is listed under each upstream, because any may be in use.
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
            let is_http = matches!(routes.first(), Some(RouteId::Http(_)));
            table.add_pool(Pool {
                id: table.pools.len(),
                upstreams,
                is_primary_only,
                is_at_one_site: is_http && spec.policy.one_site,
                routes,
            });
        }

        table
    }

    fn add_pool(&mut self, pool: Pool) {
        if pool.upstreams.is_empty() {
            return;
        }

        let uses_all = !pool.is_primary_only && !pool.is_at_one_site;
        let watched = if uses_all { 1 } else { pool.upstreams.len() };
        for upstream in &pool.upstreams[..watched] {
            self.pools_by_upstream
                .entry(upstream.clone())
                .or_default()
                .push(pool.id);
        }

        let routes = pool.routes.iter();
        self.routes
            .extend(routes.map(|route| (route.clone(), Some(pool.id))));
        self.pools.push(pool);
    }

    /// Returns the pools that follow the application site.
    pub(crate) fn pools_at_one_site(&self) -> impl Iterator<Item = &Pool> {
        self.pools.iter().filter(|pool| pool.is_at_one_site)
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
    pub(crate) fn routes_at(&self, ip: &FloatingIpSpec) -> impl Iterator<Item = &RouteId> {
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
