//! The part of a report that is about the managed Redis.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::{NodeId, PrimaryToken, RedisIncarnation, Revision};

/// Time for which a node waits for each reply of its connected server. Redis is silent for the
/// first five seconds of a script, and then replies `BUSY`.
pub const REDIS_SILENCE_MAX: Duration = Duration::from_millis(5_500);
/// Longest wait for a server that replies `BUSY`. Its replicas must still be in step afterwards.
pub const REDIS_BUSY_MAX: Duration = Duration::from_secs(20);
/// A server is busy while its last observation is older. A node inspects its server at least four
/// times a second.
const OBSERVATION_AGE_MAX: Duration = Duration::from_millis(750);

/// A node's observations of the managed Redis.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RedisView {
    /// State of the node's endpoint.
    pub endpoint: EndpointView,
    /// The node's Redis server, if it responds or is busy, and has loaded all of its data.
    pub server: Option<RedisServerView>,
    /// Reason why the node's Redis server is unusable, with the remedy.
    pub server_error: Option<String>,
    /// Whether its endpoint has no server that responds, managed or not.
    pub endpoint_waits: bool,
    /// Whether the host should run an endpoint, but none reports to the node.
    pub endpoint_silent: bool,
    /// Product and release series of the node's server; empty if unknown.
    pub server_version: String,
    /// Results of the probes from this host, by the server's node. Empty on a host without an
    /// endpoint.
    pub access: BTreeMap<NodeId, RedisAccess>,
    /// Whether the host has no endpoint, or one that can hold back replies. One of 0.19 cannot.
    pub supports_barrier: bool,
    /// Whether the endpoint is known to be unable to. That of a silent endpoint is unknown.
    pub ignores_barrier: bool,
    /// `None` if the node's state has no barrier.
    pub barrier: Option<BarrierView>,
}

/// A node's observations of one version of the barrier, which `twinsite_model::redis` explains.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BarrierView {
    pub version: Revision,
    /// The replicas that keep the writes of this host's endpoint waiting, although the primary responds.
    pub stalled: BTreeSet<NodeId>,
    /// Whether this host's replica has every acknowledged write.
    pub has_caught_up: bool,
    /// `None` if the node is no deputy, or could still go alone.
    pub word: Option<DeputyWord>,
}

/// A deputy's final statement about the present period of the barrier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeputyWord {
    /// All of its permits have named the replicas.
    Waited,
    WentAlone,
}

/// Whether a host can use a server of the managed Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisAccess {
    /// The last probe succeeded.
    Reached,
    /// The last probe failed.
    Failed {
        cause: RedisAccessFailure,
        /// Time from the first to the last of the consecutive failures.
        lasted: Duration,
    },
}

/// The reason why a probe of a Redis server failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisAccessFailure {
    /// The connection failed, or the server did not respond.
    Connection,
    /// The host's credentials are missing or wrong.
    Login,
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
    Stopped(PrimaryToken),
}

/// A server of the managed Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisServerView {
    pub incarnation: RedisIncarnation,
    pub part: RedisRole,
    /// Replication offset, in bytes.
    pub offset: u64,
    /// Number of keys.
    pub keys: u64,
    /// Age of this observation.
    pub age: Duration,
    /// Upper bound on the time since a replica's last contact with its primary, when observed;
    /// `None` if there was no contact yet.
    pub silence: Option<Duration>,
    /// The server's faults and progress.
    pub condition: RedisCondition,
}

impl RedisServerView {
    /// Whether the server keeps its node waiting for a reply. This observation may be outdated.
    pub fn is_busy(&self) -> bool {
        self.age > OBSERVATION_AGE_MAX
    }
}

/// The properties of a Redis server that its node derives from several observations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RedisCondition {
    /// Time for which the server has been unable to write to its disk. A primary then rejects
    /// writes. Zero after the fault, until the append-only file is repaired.
    pub disk_failing: Option<Duration>,
    /// The server's memory, compared with `maxmemory`.
    pub memory: RedisMemory,
    /// The writes that a replica or a restarted primary is known to have.
    pub progress: Option<RedisProgress>,
}

/// The memory of a Redis server, compared with `maxmemory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RedisMemory {
    /// Enough memory is left, or there is no limit.
    #[default]
    Sufficient,
    /// The server is close to the limit.
    Low,
    /// The server has recently rejected a write for lack of memory.
    Exhausted,
}

/// The writes of a primary that another server process is known to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisProgress {
    /// The token of that primary.
    pub token: PrimaryToken,
    /// The server has every write that was older than this at the time of the observation.
    pub behind: Duration,
}

/// The role that a Redis server reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisRole {
    Primary {
        /// Number of replicas that follow closely.
        replicas: u32,
    },
    Replica {
        /// Whether the replica is connected to a primary.
        linked: bool,
    },
}
