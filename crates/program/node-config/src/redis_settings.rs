//! Settings of the Redis endpoint. The node copies them from the agreed specification into its data
//! directory, where the running endpoint finds them. An endpoint may be older than its node, so
//! unknown fields are ignored.

use crate::checksum_file;
use serde::{Deserialize, Serialize};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use twinsite_model::transit::{self, TransitPlan};
use twinsite_model::{ClusterSpec, Format, NodeId};

/// File in the data directory.
const FILE: &str = "redis-endpoint";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PrimarySource {
    /// The cluster manages the servers.
    Cluster,
    /// A fixed server.
    Url(String),
    Sentinels {
        /// Name of the primary at the Sentinels.
        name: String,
        /// Addresses of the Sentinels.
        addresses: Vec<SocketAddr>,
    },
}

impl PrimarySource {
    /// Returns `None` if the specification names no Redis.
    pub fn of(spec: &ClusterSpec) -> Option<Self> {
        match (spec.redis.sentinel.clone(), spec.redis.url.clone()) {
            (Some(sentinel), _) => Some(Self::Sentinels {
                name: sentinel.name,
                addresses: sentinel.addresses,
            }),
            (None, Some(url)) => Some(Self::Url(url)),
            (None, None) if spec.redis.servers.is_empty() => None,
            (None, None) => Some(Self::Cluster),
        }
    }
}

/// The part of the specification that an endpoint needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointSettings {
    pub source: PrimarySource,
    /// Time that a command may wait for a primary.
    pub patience: Duration,
    /// Maximum age of a cached value that is served without a primary.
    pub serve_stale: Option<Duration>,
    /// Validity of a permit.
    pub permit: Duration,
    /// The voters and their peer addresses.
    pub voters: Vec<(NodeId, SocketAddr)>,
    /// How the managed servers are reached; `None` while some node may lack transit.
    #[serde(default)]
    pub transit: Option<TransitPlan>,
}

impl EndpointSettings {
    /// The settings for the host of the node `me`; none if the specification names no Redis.
    pub fn of(spec: &ClusterSpec, me: NodeId, format: Format) -> Option<Self> {
        Some(Self {
            source: PrimarySource::of(spec)?,
            patience: spec.redis.timeout.0,
            serve_stale: spec.redis.serve_stale.map(|duration| duration.0),
            permit: spec.timing().permit(),
            voters: spec
                .nodes
                .iter()
                .filter(|node| node.kind.votes())
                .map(|node| (node.id, node.peer))
                .collect(),
            transit: transit::is_supported(format).then(|| TransitPlan::of_redis(spec, me)),
        })
    }

    /// The stored settings; none if the file is missing, damaged or names no Redis.
    pub fn read(data: &Path) -> Option<Self> {
        serde_json::from_str(&checksum_file::read(data, FILE).ok()??).ok()?
    }

    /// Stores settings, unless the file has them already.
    pub fn store(settings: Option<&Self>, data: &Path) -> io::Result<()> {
        if Self::read(data).as_ref() == settings {
            return Ok(());
        }
        checksum_file::write(data, FILE, &serde_json::to_string(&settings)?)
    }
}
