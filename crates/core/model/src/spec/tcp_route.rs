//! Routes for other protocols than HTTP. See `docs/guides/tcp.md`.

use super::{Balance, ClusterSpec, HumanDuration, UpstreamSpec};
use crate::ids::{RouteName, UpstreamName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A rule that passes whole connections to upstreams.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TcpRouteSpec {
    /// The route's name.
    pub name: RouteName,
    /// One of the `ports` of a floating IP. The route takes all connections of a port without TLS.
    pub port: u16,
    /// On a TLS port: the server names that the route takes; `*.example.org` for any name below. Empty: any, or none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub server_names: Vec<String>,
    /// On a TLS port: the client must offer one of these ALPN protocols. Empty: any, or none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alpn: Vec<String>,
    /// Required on a TLS port: where TLS ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsMode>,
    /// The upstreams, by name. Each needs `protocol = "tcp"`.
    pub upstreams: Vec<UpstreamName>,
    /// The load balancing method.
    #[serde(default)]
    pub balance: Balance,
    /// For a database, whose probe passes only at the primary. Only a healthy upstream gets connections, and it loses them when
    /// it becomes unhealthy. An unhealthy upstream is then no problem.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub primary_only: bool,
    /// Timeout for connecting to an upstream, and for a place within its `connections_max`.
    #[serde(default = "one_second")]
    pub connect_timeout: HumanDuration,
    /// Idle timeout of a connection. Traffic in either direction resets it.
    #[serde(default = "one_day")]
    pub idle_timeout: HumanDuration,
}

/// Where the TLS of a TCP route's clients ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// At the upstream, which has the certificate.
    Pass,
    /// At the node, with the cluster's certificates. The upstream gets cleartext.
    Terminate,
}

const fn one_second() -> HumanDuration {
    HumanDuration(Duration::from_secs(1))
}

const fn one_day() -> HumanDuration {
    HumanDuration(Duration::from_hours(24))
}

impl ClusterSpec {
    /// Returns the upstreams of HTTP routes. Only they have rooms and media, and only they decide
    /// whether a site is healthy.
    pub fn http_upstreams(&self) -> impl Iterator<Item = &UpstreamSpec> + Clone {
        self.upstreams.iter().filter(|upstream| !upstream.is_tcp())
    }

    /// Whether an upstream is unhealthy whenever it is not the primary.
    pub fn may_be_replica(&self, upstream: &UpstreamName) -> bool {
        self.tcp_routes
            .iter()
            .any(|route| route.primary_only && route.upstreams.contains(upstream))
    }

    /// Whether a TCP route uses this port.
    pub(super) fn has_tcp_route_at(&self, port: u16) -> bool {
        self.tcp_routes.iter().any(|route| route.port == port)
    }
}
