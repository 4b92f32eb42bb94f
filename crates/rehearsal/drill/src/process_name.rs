//! The names of the processes of a cluster on one machine, and their logs.

use std::fmt;
use twinsite_model::{NodeName, UpstreamName};

/// The host of the cluster's own Redis.
pub const REDIS: &str = "redis";

/// One process of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProcessName {
    Node(NodeName),
    Guardian(NodeName),
    /// A meeting instance.
    Instance(UpstreamName),
    /// The cluster's own Redis.
    Redis,
    /// A managed Redis on this node's host.
    ManagedRedis(NodeName),
    /// The Redis endpoint that meeting servers on this node's host use.
    Endpoint(NodeName),
}

impl ProcessName {
    /// Returns the process's host in a lab.
    pub fn host(&self) -> &str {
        match self {
            Self::Node(name)
            | Self::Guardian(name)
            | Self::ManagedRedis(name)
            | Self::Endpoint(name) => name.as_str(),
            Self::Instance(name) => name.as_str(),
            Self::Redis => REDIS,
        }
    }
}

impl fmt::Display for ProcessName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(name) => write!(f, "node {name}"),
            Self::Guardian(name) => write!(f, "guardian of {name}"),
            Self::Instance(name) => write!(f, "meeting instance {name}"),
            Self::Redis => f.write_str("redis"),
            Self::ManagedRedis(name) => write!(f, "local redis of {name}"),
            Self::Endpoint(name) => write!(f, "redis endpoint of {name}"),
        }
    }
}

/// The end of a process's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    /// The process's name, usable as a file name.
    pub name: String,
    /// The last bytes of the log.
    pub end: Vec<u8>,
}
