//! The Redis that the upstreams share.

use super::{ClusterSpec, HumanDuration};
use crate::ids::{NodeId, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;

/// It exceeds the time in which the cluster replaces a hung primary.
const DEFAULT_TIMEOUT: HumanDuration = HumanDuration(Duration::from_secs(10));

/// The Redis that the upstreams share. They reach it through the endpoint on their own host.
///
/// With `url` or `sentinel`, the cluster uses an external Redis and does not manage it. With servers, the
/// cluster selects the primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RedisSpec {
    /// `redis://HOST:PORT` or `rediss://HOST:PORT`, without credentials: those come from files of each node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Sentinels that know which server is primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sentinel: Option<RedisSentinelSpec>,
    /// The servers that this cluster manages: one at each site.
    #[serde(rename = "server", skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<RedisServerSpec>,
    /// Timeout of a command while there is no primary. After it, its client gets an error.
    // Backups and old logs have the former name.
    #[serde(alias = "patience")]
    pub timeout: HumanDuration,
    /// How long an endpoint serves a cached session while Redis is unavailable. Users then stay logged in,
    /// but a logout on another host goes unnoticed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serve_stale: Option<HumanDuration>,
    /// Acknowledge a write to the managed Redis without waiting for the replica. That saves a round trip between
    /// the sites, but a failover can lose the last writes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub asynchronous: bool,
}

/// The Sentinels that manage an external Redis.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RedisSentinelSpec {
    /// The primary's name, as in `sentinel monitor NAME ...`.
    pub name: String,
    /// The addresses of the Sentinels. The majority's response applies.
    pub addresses: Vec<SocketAddr>,
}

/// A server that the cluster manages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RedisServerSpec {
    /// The node on the same host, which makes the server primary or replica.
    pub node: NodeName,
    /// The address at which other hosts reach the server.
    pub address: SocketAddr,
}

impl Default for RedisSpec {
    fn default() -> Self {
        Self {
            url: None,
            sentinel: None,
            servers: Vec::new(),
            timeout: DEFAULT_TIMEOUT,
            serve_stale: None,
            asynchronous: false,
        }
    }
}

impl RedisSpec {
    /// Whether all settings have their defaults.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl ClusterSpec {
    /// Returns the managed Redis server on a node's host.
    pub fn redis_server(&self, node: NodeId) -> Option<&RedisServerSpec> {
        let name = &self.node(node)?.name;
        self.redis
            .servers
            .iter()
            .find(|server| server.node == *name)
    }
}
