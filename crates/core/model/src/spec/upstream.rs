//! Upstreams: addresses, protocols and weights.

use super::{HumanDuration, PortRange, ProbeKind, ProbeOverrides};
use crate::ids::{SiteName, UpstreamName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// One server behind the proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpstreamSpec {
    /// The upstream's name.
    pub name: UpstreamName,
    /// The site at which the upstream runs.
    pub site: SiteName,
    /// `host:port`. Hashing uses this exact string, so it should not change while rooms are in use. A host
    /// name is resolved again every few seconds, and its last good addresses are kept for an hour.
    /// `unix:/PATH` names a socket, which each serving node opens on its own host.
    pub address: String,
    /// Whether each address of the host name is an upstream of its own, with its own verdict and rooms. A node at
    /// the upstream's site resolves the name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dynamic: bool,
    /// The protocol of the upstream.
    #[serde(default, skip_serializing_if = "UpstreamProtocol::is_default")]
    #[schemars(extend("default" = UpstreamProtocol::default()))]
    pub protocol: UpstreamProtocol,
    /// Certificate verification, for `https`.
    #[serde(default, skip_serializing_if = "UpstreamTlsSpec::is_default")]
    pub tls: UpstreamTlsSpec,
    /// Accept that this upstream gets clear text or unverified TLS at a public address. Only a host without a
    /// serving node needs that, because no node can encrypt the way to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub clear_text: bool,
    /// Relative share of requests within the site. Weight 2 gets twice as much as weight 1.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    #[schemars(extend("default" = one()))]
    pub weight: u32,
    /// Maximum number of concurrent requests and tunnels from each node. Further requests wait. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections_max: Option<u32>,
    /// How long an idle HTTP/1.1 connection is reused. The upstream's `Keep-Alive` header can shorten it. Default: 4 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_alive_timeout: Option<HumanDuration>,
    /// Begins each connection with a PROXY header that names the client. Connections are then not reused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_protocol: Option<ProxyProtocol>,
    /// The ports on which the instance receives media, which no other instance uses. Default: a share of `media.ports`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media_ports: Option<PortRange>,
    /// The TCP upstreams that carry the calls of this room server, as edumeet 4's media nodes do. While all of them are
    /// unhealthy, new rooms go to other room servers. Present rooms stay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub media_nodes: Vec<UpstreamName>,
    /// Probe settings that differ from `[health]`.
    #[serde(default, skip_serializing_if = "ProbeOverrides::is_empty")]
    pub health: ProbeOverrides,
}

/// The protocol of an upstream. WebSocket connections always use HTTP/1.1.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum UpstreamProtocol {
    /// HTTP/1.1 without TLS.
    #[default]
    Http,
    /// HTTP/2 without TLS. The proxy falls back to HTTP/1.1 if the upstream does not support it.
    H2c,
    /// HTTP/1.1 over TLS.
    Https,
    /// Any protocol, for a `[[tcp_route]]`. The probe only connects, unless `health` says more.
    Tcp,
}

impl UpstreamProtocol {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A version of the PROXY protocol.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum ProxyProtocol {
    /// The text form.
    V1,
    /// The binary form.
    V2,
}

/// Verification of an upstream's certificate.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(deny_unknown_fields, default)]
pub struct UpstreamTlsSpec {
    /// Whether the certificate must be valid. If false, traffic is encrypted but the upstream is not authenticated.
    pub verify: bool,
    /// The name that the certificate must match. Default: the host of `address`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Path of a PEM file with the trusted CA certificates, on every node. Default: the host's trust store.
    #[serde(skip_serializing_if = "Option::is_none")]
    // Backups and old logs have the former name.
    #[serde(alias = "authorities")]
    pub ca_file: Option<PathBuf>,
}

impl Default for UpstreamTlsSpec {
    fn default() -> Self {
        Self {
            verify: true,
            name: None,
            ca_file: None,
        }
    }
}

impl UpstreamTlsSpec {
    /// Whether all settings have their defaults.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl UpstreamSpec {
    /// Whether it reads the client's address from forwarded headers or a PROXY header.
    pub fn trusts_senders(&self) -> bool {
        !self.is_tcp() || self.proxy_protocol.is_some()
    }

    /// Creates an upstream that uses HTTP/1.1 without TLS.
    pub fn new(name: UpstreamName, site: SiteName, address: String) -> Self {
        let protocol = UpstreamProtocol::default();
        let tls = UpstreamTlsSpec::default();
        Self {
            name,
            site,
            address,
            dynamic: false,
            protocol,
            tls,
            clear_text: false,
            weight: 1,
            connections_max: None,
            keep_alive_timeout: None,
            proxy_protocol: None,
            media_ports: None,
            media_nodes: Vec::new(),
            health: ProbeOverrides::default(),
        }
    }

    /// Whether it belongs to TCP routes.
    pub fn is_tcp(&self) -> bool {
        self.protocol == UpstreamProtocol::Tcp
    }

    /// Whether the nodes speak TLS to it, for requests or for probes.
    pub(super) fn uses_tls(&self) -> bool {
        [Some(self.protocol), self.health.protocol].contains(&Some(UpstreamProtocol::Https))
    }

    /// Returns the probe settings that differ from `[health]`. Its kind and port are meant for HTTP
    /// upstreams.
    pub fn probe_overrides(&self) -> ProbeOverrides {
        let mut own = self.health.clone();
        if self.is_tcp() {
            own.probe.get_or_insert(if own.path.is_some() {
                ProbeKind::Http
            } else {
                ProbeKind::Tcp
            });
            own.port = own
                .port
                .or_else(|| self.address.rsplit_once(':')?.1.parse().ok());
        }
        own
    }
}

/// Returns the path of an address of the form `unix:/PATH`.
pub fn unix_socket(address: &str) -> Option<&Path> {
    address
        .strip_prefix("unix:")
        .filter(|path| path.starts_with('/'))
        .map(Path::new)
}

/// Returns the upstreams whose addresses must differ, with their indices.
///
/// One `h2c` upstream may share the address of an `http` upstream, because some servers take gRPC
/// and REST at one port. A TCP upstream may share any address, so that two routes can probe a
/// server in different ways.
pub(super) fn address_holders(
    all: &[UpstreamSpec],
) -> impl Iterator<Item = (usize, &UpstreamSpec)> {
    let plain = all
        .iter()
        .filter(|it| it.protocol == UpstreamProtocol::Http && !it.dynamic);
    let mut unshared: BTreeSet<_> = plain.map(|it| it.address.as_str()).collect();
    let mut taken: BTreeSet<_> = all
        .iter()
        .filter(|it| !it.is_tcp())
        .map(|it| it.address.as_str())
        .collect();

    all.iter()
        .enumerate()
        .filter(move |(_, it)| match it.protocol {
            UpstreamProtocol::Tcp => taken.insert(it.address.as_str()),
            UpstreamProtocol::H2c => it.dynamic || !unshared.remove(it.address.as_str()),
            UpstreamProtocol::Http | UpstreamProtocol::Https => true,
        })
}

const fn one() -> u32 {
    1
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
const fn is_one(weight: &u32) -> bool {
    *weight == 1
}
