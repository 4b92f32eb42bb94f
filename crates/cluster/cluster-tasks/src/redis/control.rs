//! The interface to the Redis servers and to this host's endpoint.

use std::future::Future;
use std::net::SocketAddr;
use twinsite_controller::RedisServerView;
use twinsite_controller::report::RedisAccessFailure;
use twinsite_model::{BarrierStall, RedisIncarnation, Revision};

/// The observed state of a Redis server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisObservation {
    /// The part that is reported to the leader. Its condition is derived later, from several
    /// observations.
    pub server: RedisServerView,
    /// The primary that the server replicates from, or tries to.
    pub follows: Option<SocketAddr>,
    /// Whether the server accepts writes only while it has a replica.
    pub paired: bool,
    /// The replication ID, which names the history that the offset belongs to.
    pub history: u64,
    /// The highest offset that a replica of this primary has acknowledged.
    pub acknowledged: u64,
    /// Whether the server appends its writes to a file, from which it would restart.
    pub persistent: bool,
    /// Whether the server cannot write to its disk.
    pub disk_fails: bool,
    /// Whether a disk fault may have damaged the append-only file, and no rewrite has replaced it.
    pub file_damaged: bool,
    /// Used memory as a percentage of `maxmemory`; 0 without a limit.
    pub memory_percent: u64,
    /// Whether the server rejected a write for lack of memory.
    pub out_of_memory: bool,
}

#[cfg(test)]
impl RedisObservation {
    pub(super) const fn of(server: RedisServerView) -> Self {
        Self {
            server,
            follows: None,
            paired: false,
            history: 0,
            acknowledged: 0,
            persistent: false,
            disk_fails: false,
            file_damaged: false,
            memory_percent: 0,
            out_of_memory: false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisRoleChange {
    /// Become the primary.
    Lead {
        /// Whether to accept writes only while a replica is connected.
        paired: bool,
    },
    /// Become a replica of this server.
    Follow(SocketAddr),
    /// Promote this replica without data loss, and become its replica.
    HandOver(SocketAddr),
}

/// Client for the Redis servers and the local endpoint.
pub trait RedisControl: Send + Sync + 'static {
    /// Inspects the local server. Returns `None` if the connection fails, if the server is silent
    /// for `REDIS_SILENCE_MAX`, or if it has not loaded all of its data. Waits for as long as the
    /// server replies that it is busy.
    fn inspect(&self, at: SocketAddr) -> impl Future<Output = Option<RedisObservation>> + Send;

    /// Requests a role change. The next inspection shows whether it succeeded. That also holds
    /// after a cancellation: a command that was sent runs before that inspection.
    fn change_role(
        &self,
        at: SocketAddr,
        order: RedisRoleChange,
    ) -> impl Future<Output = ()> + Send;

    /// Queries any server from this host, with the credentials of the local endpoint.
    fn probe(
        &self,
        at: SocketAddr,
    ) -> impl Future<Output = Result<RedisPosition, RedisAccessFailure>> + Send;

    /// Returns the state of the local endpoint.
    fn endpoint(&self) -> RedisEndpointStatus;

    /// Whether this host has no endpoint, or one that is known to obey a barrier.
    fn supports_barrier(&self) -> bool;

    /// Returns the replicas that keep the local endpoint's writes waiting.
    fn stall(&self) -> BarrierStall;

    /// Records durably that this node goes alone in a period of the barrier. Returns whether that
    /// has succeeded.
    fn record_going_alone(&self, period: Revision) -> impl Future<Output = bool> + Send;

    /// Whether the disk has that record. An unreadable record counts.
    fn has_gone_alone(&self, period: Revision) -> impl Future<Output = bool> + Send;
}

/// A server's response to a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisPosition {
    /// The server's incarnation.
    pub incarnation: RedisIncarnation,
    /// Whether the server is a primary.
    pub leads: bool,
    /// The replication ID, which names the history that the offset belongs to.
    pub history: u64,
    /// Replication offset, in bytes.
    pub offset: u64,
}

/// State of the Redis endpoint on a node's host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RedisEndpointStatus {
    /// The host is not configured to run an endpoint.
    #[default]
    Absent,
    /// The endpoint does not report to its node.
    Silent,
    /// The endpoint has no server that responds.
    Waiting,
    /// The endpoint is connected to a server.
    Connected,
}
