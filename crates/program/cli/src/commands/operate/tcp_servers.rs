//! The servers of TCP routes, which no move of an address takes along.

use serde_json::{Value, json};
use std::fmt;
use twinsite_api::v1;
use twinsite_model::{ClusterSpec, RouteName, SiteName};

/// An upstream that may have clients of a TCP route.
pub(super) struct TcpServer {
    name: String,
    site: String,
    route: RouteName,
    pub(super) is_primary: bool,
}

impl TcpServer {
    pub(super) fn all(spec: &ClusterSpec, upstreams: &[v1::UpstreamState]) -> Vec<Self> {
        let mut servers = Vec::new();
        for route in &spec.tcp_routes {
            let used = upstreams.iter().filter(|upstream| {
                let is_listed = route
                    .upstreams
                    .iter()
                    .any(|it| it.as_str() == upstream.name);
                let is_writer = upstream.writer_of.contains(&route.name.to_string());

                // A route without a writer uses every healthy server.
                let is_healthy = upstream.verdict() == v1::Verdict::Healthy;
                is_writer || (is_listed && is_healthy && !upstream.claims_primary)
            });
            servers.extend(used.map(|upstream| Self {
                name: upstream.name.clone(),
                site: upstream.site.clone(),
                route: route.name.clone(),
                is_primary: route.primary_only,
            }));
        }
        servers
    }

    /// Returns the servers at the sites that are emptied in favour of `to`.
    pub(super) fn left_behind(
        spec: &ClusterSpec,
        upstreams: &[v1::UpstreamState],
        to: &SiteName,
    ) -> Vec<Self> {
        let emptied = || {
            spec.sites
                .iter()
                .filter(|site| !site.witness && site.name != *to)
        };
        let mut servers = Self::all(spec, upstreams);
        servers.retain(|server| emptied().any(|site| site.name.as_str() == server.site));
        servers
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "upstream": self.name,
            "site": self.site,
            "route": self.route,
            "primary": self.is_primary,
        })
    }
}

impl fmt::Display for TcpServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name, site, route, ..
        } = self;
        if self.is_primary {
            write!(f, "{name} at {site} stays the primary of route {route}")
        } else {
            write!(
                f,
                "{name} at {site} keeps any clients of route {route} until it stops"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_primary_at_an_emptied_site_is_left_behind() {
        let example = include_str!("../../../../../../deploy/example/cluster.toml");
        let mut spec = twinsite_model::spec::from_toml(example).unwrap();
        let route =
            json!({ "name": "db", "port": 1, "upstreams": ["a", "b", "c"], "primary_only": true });
        spec.tcp_routes = vec![serde_json::from_value(route).unwrap()];

        let upstream = |name: &str, site: &str, verdict: v1::Verdict| v1::UpstreamState {
            name: name.to_owned(),
            site: site.to_owned(),
            verdict: verdict.into(),
            ..v1::UpstreamState::default()
        };
        let upstreams = [
            upstream("a", "gra", v1::Verdict::Healthy),
            upstream("b", "sbg", v1::Verdict::Unhealthy),
            v1::UpstreamState {
                claims_primary: true,
                ..upstream("c", "sbg", v1::Verdict::Healthy)
            },
            upstream("web", "gra", v1::Verdict::Healthy),
        ];
        let left = |to: &str| -> Vec<_> {
            let servers = TcpServer::left_behind(&spec, &upstreams, &to.parse().unwrap());
            servers.iter().map(ToString::to_string).collect()
        };
        assert_eq!(left("sbg"), ["a at gra stays the primary of route db"]);
        assert_eq!(left("gra"), [""; 0]);
    }
}
