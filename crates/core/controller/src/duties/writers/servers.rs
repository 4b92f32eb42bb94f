//! Tells which upstreams are one server. A database with two ports needs an upstream for each.

use crate::evidence::view::View;
use std::collections::{BTreeMap, BTreeSet};
use twinsite_model::spec::{TcpRouteSpec, UpstreamSpec};
use twinsite_model::{State, UpstreamName, Verdict};

/// What the probe of an upstream asks. Upstreams with the same target are one server.
#[derive(PartialEq, Eq)]
struct ProbeTarget<'a> {
    host: &'a str,
    port: Option<u16>,
    path: Option<&'a str>,
}

impl<'a> ProbeTarget<'a> {
    fn of(upstream: &'a UpstreamSpec) -> Self {
        let address = upstream.address.as_str();
        let parts = address.rsplit_once(':');
        let parts = parts.and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
        let (host, own_port) = parts.unwrap_or((address, None));
        Self {
            host,
            port: upstream.health.port.or(own_port),
            path: upstream.health.path.as_deref(),
        }
    }
}

/// The upstreams of the routes with `primary_only`. It is empty unless there are several routes.
pub(super) struct Servers<'a>(BTreeMap<&'a UpstreamName, ProbeTarget<'a>>);

impl<'a> Servers<'a> {
    pub(super) fn of(view: &View<'a>) -> Self {
        if view.spec.primary_routes().nth(1).is_none() {
            return Self(BTreeMap::new());
        }

        let routes = view.spec.primary_routes();
        let names: BTreeSet<_> = routes.flat_map(|route| &route.upstreams).collect();
        let used = view
            .spec
            .upstreams
            .iter()
            .filter(|it| names.contains(&it.name));
        Self(used.map(|it| (&it.name, ProbeTarget::of(it))).collect())
    }

    pub(super) fn are_same(&self, one: &UpstreamName, other: &UpstreamName) -> bool {
        let targets = self.0.get(one).zip(self.0.get(other));
        one == other || targets.is_some_and(|(one, other)| one == other)
    }

    /// Returns the verdict of an upstream. A drain of one name applies to the whole server.
    pub(super) fn verdict(&self, state: &State, name: &UpstreamName) -> Verdict {
        let drains_server =
            |other| self.are_same(name, other) && state.verdict(other) == Verdict::Draining;
        match state.verdict(name) {
            Verdict::Healthy if state.drains.keys().any(drains_server) => Verdict::Draining,
            verdict => verdict,
        }
    }

    /// Returns the name under which a route has the server of this upstream.
    pub(super) fn name_in<'r>(
        &self,
        route: &'r TcpRouteSpec,
        upstream: &UpstreamName,
    ) -> Option<&'r UpstreamName> {
        let mut names = route.upstreams.iter();
        names.find(|name| self.are_same(name, upstream))
    }
}
