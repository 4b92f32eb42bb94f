//! Routes for other protocols than HTTP. See `docs/guides/tcp.md`.

use super::{Balance, Cidr, ClusterSpec, HumanDuration, UpstreamSpec};
use crate::ids::{RouteName, UpstreamName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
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
    /// The networks whose clients may connect, as in `["10.1.0.0/16"]`. Other clients get a reset. Empty: any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub client_ips: Vec<Cidr>,
    /// The upstreams, by name. Each needs `protocol = "tcp"`.
    pub upstreams: Vec<UpstreamName>,
    /// The load balancing method.
    #[serde(default)]
    pub balance: Balance,
    /// Whether `balance` chooses among the upstreams of all sites. By default, the owner's site comes first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_sites: bool,
    /// For a database with one writer. The whole cluster uses one healthy upstream, and keeps it while it is healthy.
    /// The written order decides among several, and `balance` has no effect. An unhealthy upstream is no problem.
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

impl TcpRouteSpec {
    /// Whether `client_ips` allows a client.
    pub fn admits(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        self.client_ips.is_empty() || self.client_ips.iter().any(|it| it.contains(client))
    }
}

/// For each name that no longer means the same server: that server's new name, if it has one.
pub type ServerChanges = BTreeMap<UpstreamName, Option<UpstreamName>>;

impl ClusterSpec {
    /// Returns the routes with `primary_only`.
    pub fn primary_routes(&self) -> impl Iterator<Item = &TcpRouteSpec> {
        self.tcp_routes.iter().filter(|route| route.primary_only)
    }

    /// Returns the TCP upstreams that `later` renames, removes or gives another address. A renamed
    /// upstream is known by its address and its probe.
    pub fn tcp_server_changes(&self, later: &Self) -> ServerChanges {
        let mut added = later.tcp_upstreams_missing_in(self);
        let mut changes = ServerChanges::new();
        for old in self.tcp_upstreams_missing_in(later) {
            let is_same =
                |new: &&UpstreamSpec| new.address == old.address && new.health == old.health;
            let renamed = added.iter().position(is_same).map(|at| added.remove(at));
            changes.insert(old.name.clone(), renamed.map(|new| new.name.clone()));
        }
        changes
    }

    /// Returns the TCP upstreams that `other` does not have with the same name and address.
    fn tcp_upstreams_missing_in(&self, other: &Self) -> Vec<&UpstreamSpec> {
        let others = other.upstreams.iter().filter(|it| it.is_tcp());
        let others: BTreeSet<_> = others.map(|it| (&it.name, &it.address)).collect();
        self.upstreams
            .iter()
            .filter(|it| it.is_tcp() && !others.contains(&(&it.name, &it.address)))
            .collect()
    }

    /// Returns the upstreams of HTTP routes. Only they have rooms and media, and only they decide
    /// whether a site is healthy.
    pub fn http_upstreams(&self) -> impl Iterator<Item = &UpstreamSpec> + Clone {
        self.upstreams.iter().filter(|upstream| !upstream.is_tcp())
    }

    /// Whether an upstream is unhealthy whenever it is not the primary.
    pub fn may_be_replica(&self, upstream: &UpstreamName) -> bool {
        self.primary_routes()
            .any(|route| route.upstreams.contains(upstream))
    }

    pub(super) fn has_tcp_route_at(&self, port: u16) -> bool {
        self.tcp_routes.iter().any(|route| route.port == port)
    }
}
