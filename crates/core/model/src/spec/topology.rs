//! Sites and nodes.

use super::server::ServerName;
use crate::ids::{NodeId, NodeName, SiteName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// A failure domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SiteSpec {
    /// The site's short name.
    pub name: SiteName,
    /// Whether this is a witness site, whose nodes vote but serve no traffic. Its upstreams come last in the order of the sites.
    #[serde(default)]
    pub witness: bool,
    /// The site's own public address, which its edumeet instances announce for media by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announced_ip: Option<IpAddr>,
    /// A host name for that address, which the instances announce instead. Firefox ignores candidates with a host name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announced_name: Option<String>,
    /// Which address the site's edumeet instances announce.
    #[serde(default)]
    pub announce: AnnounceMode,
}

/// Which address the edumeet instances of a site announce to their clients for media.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AnnounceMode {
    /// The site's own address: media never moves.
    #[default]
    Site,
    /// The floating address, while this site is observed to hold it; the site's own one otherwise.
    Floating,
}

/// The role of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeKind {
    /// Votes and serves.
    #[default]
    Proxy,
    /// Votes, but owns no address and serves no traffic.
    Witness,
    /// Serves without a vote.
    Edge,
}

impl NodeKind {
    pub const fn votes(self) -> bool {
        matches!(self, Self::Proxy | Self::Witness)
    }

    /// Whether a node of this kind proxies requests.
    pub const fn serves(self) -> bool {
        matches!(self, Self::Proxy | Self::Edge)
    }

    /// Whether a node of this kind may own a floating IP.
    pub const fn may_own(self) -> bool {
        matches!(self, Self::Proxy)
    }
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeSpec {
    /// The node's id. It must never be reused within a cluster.
    pub id: NodeId,
    /// The node's human-readable name.
    pub name: NodeName,
    /// The site at which the node runs.
    pub site: SiteName,
    /// The node's role.
    #[serde(default)]
    pub kind: NodeKind,
    /// The address at which other nodes reach this node (consensus, reports, leases).
    pub peer: SocketAddr,
    /// The address of the public API.
    pub api: SocketAddr,
    /// The node's own addresses on which it proxies HTTP, in addition to the floating IPs.
    #[serde(default)]
    pub http: Vec<SocketAddr>,
    /// The node's own addresses on which it proxies HTTPS.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub https: Vec<SocketAddr>,
    /// The name of this node's server at the provider of routed addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // Backups and old logs have the former name.
    #[serde(alias = "server")]
    pub provider_server: Option<ServerName>,
    /// The addresses to which `records` point while this node is the owner: one for each IP version.
    /// If the host lacks one, as behind NAT, the node listens at the source address of its default route.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_addresses: Vec<IpAddr>,
}

impl NodeSpec {}
