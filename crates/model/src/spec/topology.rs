//! Sites and nodes.

use super::server::ServerName;
use crate::format::Format;
use crate::ids::{NodeId, NodeName, SiteName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// A failure domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SiteSpec {
    /// Its short name.
    pub name: SiteName,
    /// A witness site has a vote and serves nothing.
    #[serde(default)]
    pub witness: bool,
    /// The site's own public address, which its meeting instances announce for media by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announced_ip: Option<IpAddr>,
    /// A name of that address, which they announce instead of it. Firefox leaves out candidates with a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announced_name: Option<String>,
    /// Which address the site's meeting instances announce.
    #[serde(default)]
    pub announce: AnnounceMode,
}

/// Which address the meeting instances of a site announce to their clients for media.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AnnounceMode {
    /// The site's own address: media never moves.
    #[default]
    Site,
    /// The floating address, while this site is observed to hold it; the site's own one otherwise.
    Floating,
}

/// What a node is for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeKind {
    /// Votes and serves.
    #[default]
    Proxy,
    /// Votes, never owns, serves nothing.
    Witness,
    /// Serves without a vote.
    Edge,
}

impl NodeKind {
    /// Whether a node of this kind has a vote.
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
    /// Its number; never used twice in the life of a cluster.
    pub id: NodeId,
    /// Its name for people.
    pub name: NodeName,
    /// The site at which it runs.
    pub site: SiteName,
    /// What it is for.
    #[serde(default)]
    pub kind: NodeKind,
    /// Where the other nodes reach it (consensus, reports, leases).
    pub peer: SocketAddr,
    /// Where the public API answers.
    pub api: SocketAddr,
    /// Where it proxies HTTP on addresses of its own, beside the floating ones.
    #[serde(default)]
    pub http: Vec<SocketAddr>,
    /// The same by TLS.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub https: Vec<SocketAddr>,
    /// What the provider of routed addresses calls the server that this node runs on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<ServerName>,
}

impl NodeSpec {
    /// The oldest format whose programs read all that is written here.
    pub(crate) fn required_format(&self) -> Format {
        if self.server.is_some() {
            Format::TWO_SITES
        } else if self.https.is_empty() {
            Format::FIRST
        } else {
            Format::EDGE
        }
    }
}
