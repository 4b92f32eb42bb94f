//! The cluster specification: the configuration that operators write in `cluster.toml` and all
//! nodes replicate.
//!
//! The types here define the syntax; [`validate`] checks the semantics. Durations are written as
//! text with a unit (`"250ms"`, `"3s"`, `"10m"`).

mod acme;
mod certificate;
pub mod diff;
mod drills;
mod dynamic;
mod entrances;
mod floating_ip;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod health;
pub mod media;
mod names;
mod parse;
mod policy;
mod proxy;
mod redis;
mod routes;
mod server;
mod sessions;
mod spares;
mod tcp_route;
mod timing;
mod topology;
mod upstream;
pub mod validate;
mod values;

pub use acme::{
    AcmeCertificateSpec, AcmeSpec, AuthoritySpec, ChallengeKind, DnsProviderKind,
    ExternalAccountSpec, KeyType, LETS_ENCRYPT, is_public_host,
};
pub use certificate::CertificateSpec;
pub use drills::{BlockedWindow, Day, DayTime, DayTimeError, DrillsSpec};
pub use dynamic::{DYNAMIC_ADDRESSES_MAX, ResolvedAddresses};
pub use floating_ip::{
    AddressRole, Failback, FloatingIpSpec, FloatingIps, OnQuorumUnknown, ProviderKind, Reach,
};
pub use health::{HealthSpec, PROBES_PER_SECOND_MAX, ProbeKind, ProbeOverrides, ProbeSettings};
pub use media::{MediaPlan, MediaSpec, MeetingServer};
pub use names::NEW_RECORD_TTL;
pub use parse::{
    SPEC_TEXT_BYTES_MAX, SpecError, from_json, from_toml, stored_from_json, stored_from_toml,
    successor_from_json, successor_from_toml, to_toml,
};
pub use policy::PolicySpec;
pub use proxy::ProxySpec;
pub use redis::{RedisSentinelSpec, RedisServerSpec, RedisSpec};
pub use routes::basic_auth::BasicAuthSpec;
pub use routes::closed_pages::{SWAPS_UNDONE_MAX, TextSwap};
pub use routes::conditions::MatchSpec;
pub use routes::error_page::ErrorPageSpec;
pub use routes::files::{FileCondition, FileEncoding, FilesSpec};
pub use routes::headers::{HeaderEdits, HeaderName, HeaderNameError, HeaderReplacement};
pub use routes::path::{
    PathGlob, PathGlobError, clean_path, contains_text, fold_case, matches_wildcards,
    normalize_path,
};
pub use routes::pattern::{Pattern, PatternError};
pub use routes::regex::{RegexError, RegexPattern};
pub use routes::rewrite::{RewriteAction, RewriteSpec};
pub use routes::route::{
    Balance, Compression, RedirectSpec, RespondSpec, RouteSpec, Scheme, Sticky,
};
pub use routes::template::{Part, Template, TemplateError, Variable};
pub use server::{SERVER_NAME_LENGTH_MAX, ServerName, ServerNameError};
pub use sessions::{SessionStoreKind, SessionsSpec};
pub use tcp_route::{ServerChanges, TcpRouteSpec, TlsMode};
pub use timing::TimingOverrides;
pub use topology::{AnnounceMode, NodeKind, NodeSpec, SiteSpec};
pub use upstream::{ProxyProtocol, UpstreamProtocol, UpstreamSpec, UpstreamTlsSpec, unix_socket};
pub use values::cidr::Cidr;
pub use values::duration::HumanDuration;
pub use values::port_range::PortRange;
pub use values::sizes::{LIST_ENTRIES_MAX, REGEXES_MAX, TEXT_BYTES_MAX};
pub use values::status::{StatusPattern, StatusPatternError};

use crate::ids::{ClusterName, FloatingIpName, NodeId, NodeName, SiteName, UpstreamName};
use crate::timing::{Profile, Timing};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The newest version of the specification's format that this program reads.
pub const SPEC_VERSION: u32 = 1;

/// The configuration that all nodes of a cluster share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClusterSpec {
    /// The version of this format; 1.
    pub version: u32,
    /// The cluster's name.
    pub cluster: ClusterName,
    /// The set of timings to use.
    #[serde(default)]
    pub profile: Profile,
    /// Individual timings that override the profile's.
    #[serde(default, skip_serializing_if = "TimingOverrides::is_empty")]
    pub timing: TimingOverrides,
    /// The sites, in order of preference.
    #[serde(rename = "site")]
    pub sites: Vec<SiteSpec>,
    /// The nodes.
    #[serde(rename = "node")]
    pub nodes: Vec<NodeSpec>,
    /// The servers behind the proxy.
    #[serde(rename = "upstream", default)]
    pub upstreams: Vec<UpstreamSpec>,
    /// The floating IPs.
    #[serde(rename = "floating_ip", default)]
    pub floating_ips: FloatingIps,
    /// The server certificates. A client gets the first one that matches the requested name, or else the first in the list.
    #[serde(rename = "certificate", default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<CertificateSpec>,
    /// Automatic HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<AcmeSpec>,
    /// The routes, tried in order.
    #[serde(rename = "route", default)]
    pub routes: Vec<RouteSpec>,
    /// The routes for other protocols than HTTP, tried in order and before the HTTP routes.
    #[serde(rename = "tcp_route", default, skip_serializing_if = "Vec::is_empty")]
    pub tcp_routes: Vec<TcpRouteSpec>,
    /// How upstreams are probed.
    #[serde(default)]
    pub health: HealthSpec,
    /// Ports for media.
    #[serde(default, skip_serializing_if = "MediaSpec::is_default")]
    pub media: MediaSpec,
    /// Where session placement is kept.
    #[serde(default)]
    pub sessions: SessionsSpec,
    /// The Redis that the upstreams share.
    #[serde(default, skip_serializing_if = "RedisSpec::is_default")]
    pub redis: RedisSpec,
    /// Limits on the controller's automatic actions.
    #[serde(default)]
    pub policy: PolicySpec,
    /// Limits of the proxy.
    #[serde(default)]
    pub proxy: ProxySpec,
    /// Drills on this cluster.
    #[serde(default, skip_serializing_if = "DrillsSpec::is_default")]
    pub drills: DrillsSpec,
}

impl ClusterSpec {
    /// The timings in force: the profile's, with the overrides.
    pub fn timing(&self) -> Timing {
        let base = Timing::of(self.profile);
        let overrides = &self.timing;
        let pick = |own: Option<HumanDuration>, profile: Duration| own.map_or(profile, |d| d.0);
        Timing {
            heartbeat: pick(overrides.heartbeat, base.heartbeat),
            election_min: pick(overrides.election_min, base.election_min),
            election_max: pick(overrides.election_max, base.election_max),
            renew: pick(overrides.renew, base.renew),
            lease: pick(overrides.lease, base.lease),
            slack: pick(overrides.slack, base.slack),
            provider_call: pick(overrides.provider_call, base.provider_call),
            drift_ppm: overrides.drift_ppm.unwrap_or(base.drift_ppm),
            detection_unit_min: base.detection_unit_min,
        }
    }

    /// Whether it uses a setting that the previous release cannot read.
    pub(crate) fn needs_newest_format(&self) -> bool {
        self.policy.one_site
            || self.policy.encrypt_private
            || self.media.server.is_some()
            || self.redis.asynchronous
            || self.upstreams.iter().any(|upstream| upstream.clear_text)
    }

    /// Whether any node serves clients over TLS.
    pub fn speaks_tls(&self) -> bool {
        self.nodes.iter().any(|node| !node.https.is_empty())
            || self
                .floating_ips
                .with_spares()
                .iter()
                .any(|ip| !ip.tls_ports.is_empty())
    }

    /// Returns the specification without the Redis servers and fixed entrances of removed nodes.
    /// The cluster keeps them for the replacements.
    #[must_use]
    pub fn without_orphans(&self) -> Self {
        let is_member = |name: &NodeName| self.node_named(name).is_some();
        let mut spec = self.without_orphaned_servers();
        spec.floating_ips
            .with_spares_mut()
            .retain(|ip| ip.node.as_ref().is_none_or(is_member));
        spec
    }

    /// Returns the specification without the Redis servers of removed nodes.
    pub(crate) fn without_orphaned_servers(&self) -> Self {
        let mut spec = self.clone();
        spec.redis
            .servers
            .retain(|server| self.node_named(&server.node).is_some());
        spec
    }

    /// Whether both have the same members, with the same votes and peer addresses.
    pub fn has_members_of(&self, other: &Self) -> bool {
        let is_same = |node: &NodeSpec| {
            other
                .node(node.id)
                .is_some_and(|it| (it.peer, it.kind.votes()) == (node.peer, node.kind.votes()))
        };
        self.nodes.len() == other.nodes.len() && self.nodes.iter().all(is_same)
    }

    pub fn node(&self, id: NodeId) -> Option<&NodeSpec> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub fn node_named(&self, name: &NodeName) -> Option<&NodeSpec> {
        self.nodes.iter().find(|node| node.name == *name)
    }

    pub fn site(&self, name: &SiteName) -> Option<&SiteSpec> {
        self.sites.iter().find(|site| site.name == *name)
    }

    pub fn upstream(&self, name: &UpstreamName) -> Option<&UpstreamSpec> {
        self.upstreams
            .iter()
            .find(|upstream| upstream.name == *name)
    }

    /// Returns the upstreams that have this one among their `media_nodes`.
    pub fn users_of_media_node<'s>(
        &'s self,
        name: &'s UpstreamName,
    ) -> impl Iterator<Item = &'s UpstreamSpec> {
        let upstreams = self.upstreams.iter();
        upstreams.filter(move |it| it.media_nodes.contains(name))
    }

    pub fn floating_ip(&self, name: &FloatingIpName) -> Option<&FloatingIpSpec> {
        self.floating_ips
            .with_spares()
            .iter()
            .find(|ip| ip.name == *name)
    }

    /// Returns all IP addresses that the specification gives a node's host. Some may repeat.
    pub fn addresses_of<'a>(&'a self, node: &'a NodeSpec) -> impl Iterator<Item = IpAddr> {
        let listeners = [&node.peer, &node.api]
            .into_iter()
            .chain(&node.http)
            .chain(&node.https);
        let redis = self.redis_server(node.id).map(|server| &server.address);
        let addresses = listeners.chain(redis).map(SocketAddr::ip);
        addresses
            .chain(node.public_addresses.iter().copied())
            .filter(|address| !address.is_unspecified())
    }

    /// Whether an upstream has one of a node's addresses. Only the host itself knows of further
    /// addresses, and of host names.
    pub fn is_on_host(&self, upstream: &UpstreamSpec, node: &NodeSpec) -> bool {
        let address = upstream.address.parse::<SocketAddr>();
        address.is_ok_and(|address| self.addresses_of(node).any(|own| own == address.ip()))
    }

    /// Whether an upstream is at a node's site, and is not known to be on another node's host.
    pub fn may_be_on_host(&self, upstream: &UpstreamSpec, node: &NodeSpec) -> bool {
        let is_elsewhere = || self.nodes.iter().any(|it| self.is_on_host(upstream, it));
        self.is_on_host(upstream, node) || (upstream.site == node.site && !is_elsewhere())
    }

    /// The nodes that may own a floating IP.
    pub fn candidates<'a>(&'a self, ip: &'a FloatingIpSpec) -> impl Iterator<Item = &'a NodeSpec> {
        let sites = self.owner_sites(ip);
        let is_named = |node: &&NodeSpec| ip.node.as_ref().is_none_or(|name| *name == node.name);
        self.nodes
            .iter()
            .filter(move |node| node.kind.may_own() && sites.contains(&&node.site))
            .filter(is_named)
    }

    /// Whether a node may own a floating IP.
    pub fn is_candidate(&self, ip: &FloatingIpSpec, node: NodeId) -> bool {
        self.candidates(ip).any(|candidate| candidate.id == node)
    }

    /// The sites that may own a floating IP, the preferred one first.
    pub fn owner_sites<'a>(&'a self, ip: &'a FloatingIpSpec) -> Vec<&'a SiteName> {
        if let Some(name) = &ip.node {
            self.node_named(name)
                .map(|node| &node.site)
                .into_iter()
                .collect()
        } else if ip.sites.is_empty() {
            self.sites
                .iter()
                .filter(|site| !site.witness)
                .map(|site| &site.name)
                .collect()
        } else {
            ip.sites.iter().collect()
        }
    }
}

/// Writes a specification, or a part of one, as the log keeps it.
#[allow(clippy::expect_used)] // see the message
pub fn to_json(part: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(part)
        .expect("every key of a specification is text, and no part of it fails to be written")
}
