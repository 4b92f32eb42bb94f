//! The interface between a drill and the cluster. The program implements it with its API client.

use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::mpsc;
use twinsite_model::{
    ClusterSpec, Event, Generation, NodeName, Revision, SiteName, Token, UpstreamName, Verdict,
    WallTime,
};

/// The cluster at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The revision of the state.
    pub revision: Revision,
    /// How many forced recoveries there have been, plus one.
    pub generation: Generation,
    pub leader: Option<NodeName>,
    /// The owner of the floating address, and its token.
    pub owner: Option<(NodeName, Token)>,
    /// Whether a move is under way.
    pub moving: bool,
    /// The verdict on every upstream.
    pub verdicts: BTreeMap<UpstreamName, Verdict>,
    /// The nodes that the leader is in contact with, including itself.
    pub heard: BTreeSet<NodeName>,
    /// The primary Redis that meeting servers use, if the cluster manages one and it may be used
    /// now.
    pub redis: Option<RedisStatus>,
    /// Whether the headline of the status is good.
    pub is_green: bool,
    /// The names of the raised alarms.
    pub alarms: BTreeSet<String>,
}

/// The primary Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisStatus {
    /// The node on whose host it runs.
    pub node: NodeName,
    /// Whether a replica follows it.
    pub paired: bool,
}

/// One change of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillEvent {
    /// The revision of the change.
    pub revision: Revision,
    /// The leader's wall clock.
    pub at: WallTime,
    /// The change.
    pub event: Event,
}

/// A request to the cluster failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ClusterApiError {
    pub message: String,
    /// Whether a retry may succeed.
    pub retryable: bool,
    /// Whether a safety rule forbids the request.
    pub forbidden: bool,
    /// Whether no node at the destination of a move can take the address now.
    pub no_candidate: bool,
}

/// The cluster, as a drill uses it. Calls follow the leader and survive the loss of single nodes.
/// The implementation gives each call a timeout.
pub trait ClusterApi: Send + Sync {
    /// Reads the cluster's status linearizably. Fails while there is no quorum.
    fn status(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterApiError>>;

    /// Streams all changes from now on, without gaps or duplicates when nodes die. The stream ends
    /// only when no node is reachable.
    fn watch(&self) -> BoxFuture<'_, Result<mpsc::Receiver<DrillEvent>, ClusterApiError>>;

    /// Returns the changes after the revision `after`, up to and including the revision `last`.
    /// Fails if any of them is missing.
    fn events_between(
        &self,
        after: Revision,
        last: Revision,
    ) -> BoxFuture<'_, Result<Vec<DrillEvent>, ClusterApiError>>;

    /// Begins a planned move to the best node of a site.
    fn switchover<'a>(&'a self, to: &'a SiteName) -> BoxFuture<'a, Result<(), ClusterApiError>>;

    /// Begins a move even if the owner is unhealthy.
    fn failover<'a>(&'a self, to: &'a SiteName) -> BoxFuture<'a, Result<(), ClusterApiError>>;

    /// Stops automatic moves.
    fn pause(&self, duration: Duration) -> BoxFuture<'_, Result<(), ClusterApiError>>;

    /// Allows automatic moves.
    fn resume(&self) -> BoxFuture<'_, Result<(), ClusterApiError>>;

    /// Closes the breaker, so that earlier automatic moves no longer count.
    fn reset_breaker(&self) -> BoxFuture<'_, Result<(), ClusterApiError>>;

    /// The agreed specification.
    fn spec(&self) -> BoxFuture<'_, Result<ClusterSpec, ClusterApiError>>;

    /// Replaces the specification.
    fn apply<'a>(&'a self, spec: &'a ClusterSpec) -> BoxFuture<'a, Result<(), ClusterApiError>>;

    /// Transfers the leadership to a node.
    fn lead<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), ClusterApiError>>;
}
