//! Protocol between a node and its host's Redis endpoint: lines of JSON over a socket in the node's
//! data directory. The endpoint is a separate process, because meeting servers exit when their
//! Redis connection closes, and nodes restart for updates.

use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_cluster_tasks::RedisRouteUpdate;
use twinsite_model::{BarrierStall, BarrierTerms, BootTime, PrimaryToken};
use twinsite_redis_endpoint::RedisEndpointStats;

/// Interval at which the endpoint reports its counters.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum line length in bytes.
pub(crate) const LINE_BYTES_MAX: u64 = 4_096;

/// Returns the path of the socket on which the node listens for the endpoint.
pub(crate) fn socket(data: &Path) -> PathBuf {
    data.join("redis.sock")
}

/// A message from the node to the endpoint.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RedisRouteMessage {
    /// Stop using any server, and never again use a primary with a token up to this one.
    Stop { upto: Option<WireToken> },
    /// Use this server until `until_ns` on the boot clock, which also counts during suspend.
    Use {
        server: SocketAddr,
        token: WireToken,
        until_ns: u64,
        /// An endpoint that rejects this field has not sent `stall`, so the cluster has no barrier.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        barrier: Option<BarrierTerms>,
    },
}

/// A message from the endpoint to the node. Both sides ignore unknown fields, so that versions can
/// differ.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RedisEndpointMessage {
    /// Confirms that the endpoint has permanently stopped using primaries up to this token.
    pub upto: Option<WireToken>,
    /// The endpoint's counters, sent every second.
    pub counts: Option<RedisEndpointStats>,
    /// Whether the endpoint's new connections follow the plan of transit. It comes with the counters.
    pub uses_transit: bool,
    /// The replicas that keep writes waiting. It comes with the counters, unless the endpoint cannot
    /// hold back replies.
    pub stall: Option<BarrierStall>,
}

/// A token: generation and epoch.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct WireToken(u64, u64);

impl From<PrimaryToken> for WireToken {
    fn from(token: PrimaryToken) -> Self {
        Self(token.generation.0, token.epoch.0)
    }
}

impl From<WireToken> for PrimaryToken {
    fn from(WireToken(generation, epoch): WireToken) -> Self {
        Self::new(generation, epoch)
    }
}

impl From<&RedisRouteUpdate> for RedisRouteMessage {
    fn from(route_update: &RedisRouteUpdate) -> Self {
        match route_update {
            RedisRouteUpdate::Stop { upto } => Self::Stop {
                upto: upto.map(WireToken::from),
            },
            RedisRouteUpdate::Use {
                server,
                token,
                until,
                barrier,
            } => Self::Use {
                server: *server,
                token: (*token).into(),
                until_ns: u64::try_from(until.0.as_nanos()).unwrap_or(u64::MAX),
                barrier: barrier.clone(),
            },
        }
    }
}

impl From<RedisRouteMessage> for RedisRouteUpdate {
    fn from(message: RedisRouteMessage) -> Self {
        match message {
            RedisRouteMessage::Stop { upto } => Self::Stop {
                upto: upto.map(PrimaryToken::from),
            },
            RedisRouteMessage::Use {
                server,
                token,
                until_ns,
                barrier,
            } => Self::Use {
                server,
                token: token.into(),
                until: BootTime(Duration::from_nanos(until_ns)),
                barrier,
            },
        }
    }
}
