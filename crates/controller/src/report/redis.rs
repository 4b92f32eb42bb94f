//! The part of a report that is about the managed Redis.

use std::time::Duration;
use twinsite_model::{RedisIncarnation, Token};

/// A node's observations of the managed Redis.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RedisView {
    /// State of the node's endpoint.
    pub endpoint: EndpointView,
    /// The node's Redis server, if it responds and has loaded all of its data.
    pub server: Option<RedisServerView>,
    /// Reason why the node's Redis server is unusable, with the remedy.
    pub server_error: Option<String>,
    /// Whether its endpoint has no server that responds, managed or not.
    pub endpoint_waits: bool,
}

/// Whether a node's endpoint may use a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EndpointView {
    /// The node knows of no endpoint. One may still be running, with permits from other nodes.
    #[default]
    None,
    /// The endpoint may be using a primary, or its state is unknown.
    InUse,
    /// The endpoint has permanently stopped using primaries up to this token.
    Stopped(Token),
}

/// A server of the managed Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisServerView {
    /// The server's incarnation.
    pub life: RedisIncarnation,
    /// The server's role.
    pub part: RedisRole,
    /// Replication offset, in bytes.
    pub offset: u64,
    /// Number of keys.
    pub keys: u64,
    /// Age of this observation.
    pub age: Duration,
    /// Upper bound on the time since a replica's last contact with its primary, when observed; `None` if
    /// there was no contact yet.
    pub silence: Option<Duration>,
}

/// The role that a Redis server reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisRole {
    /// Primary.
    Primary {
        /// Number of replicas that follow closely.
        replicas: u32,
    },
    /// Replica.
    Replica {
        /// Whether the replica is connected to a primary.
        linked: bool,
    },
}
