//! The additional cluster calls of a live drill, and its probes from outside.

use crate::cluster_api::{ClusterApi, ClusterApiError, ClusterStatus};
use crate::measure::{Recording, ResponderIdentity};
use futures_util::future::BoxFuture;
use std::time::{Duration, Instant};
use twinsite_model::{DrillId, NodeName, SiteName};

/// The cluster's status, plus the state that concerns drills.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveStatus {
    pub cluster: ClusterStatus,
    /// The operator who paused automatic moves.
    pub paused_by: Option<String>,
    /// The running drill.
    pub drill: Option<DrillId>,
    /// The operator who requested the drill's end, and the reason.
    pub stop: Option<(String, String)>,
}

/// The predicted effect of a planned move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMove {
    /// The new owner; `None` if no node can own the address.
    pub target: Option<NodeName>,
    /// The reason why the move would be refused.
    pub refusal: Option<String>,
    /// Predicted time in which new connections would fail.
    pub outage: Duration,
    /// Rooms whose participants would reconnect, if the owner has reported.
    pub rooms: Option<u32>,
    /// Tunnels that would reconnect.
    pub tunnels: Option<u32>,
    /// Whether those tunnels would stay open.
    pub keeps_connections: bool,
    /// The safety rules, as evaluated now.
    pub rules: Vec<RuleEvaluation>,
}

/// The result of evaluating a safety rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleEvaluation {
    pub name: String,
    /// Whether the rule is satisfied.
    pub holds: bool,
    /// What the check has found, in one line.
    pub detail: String,
}

/// The live cluster. As with [`ClusterApi`], calls follow the leader, and the implementation gives
/// them a timeout.
pub trait LiveCluster: ClusterApi {
    /// Reads the status that a drill needs, linearizably. Fails while there is no quorum.
    fn live_status(&self) -> BoxFuture<'_, Result<LiveStatus, ClusterApiError>>;

    /// Predicts the effect of a planned move to a site. Read-only.
    fn plan<'a>(&'a self, to: &'a SiteName) -> BoxFuture<'a, Result<PlannedMove, ClusterApiError>>;

    /// Cancels the move in progress. Fails once the move can only go forward.
    fn cancel_move<'a>(&'a self, why: &'a str) -> BoxFuture<'a, Result<(), ClusterApiError>>;
}

/// The observations of a drill's clients so far.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientObservations {
    /// The longest time without a response since the first step, including an ongoing gap.
    pub gap: Duration,
    /// New connections that got a response.
    pub ok: u64,
    /// New connections that got no response.
    pub failed: u64,
    /// Attempts that found no listener or no host.
    pub refused: u64,
    /// Attempts that connected but got no good response.
    pub broken: u64,
    /// Requests that found no listener for as long as a patient client waits.
    pub given_up: u64,
    /// Time and identity of the last response that names its node.
    pub newest: Option<(Instant, ResponderIdentity)>,
}

/// The clients of a drill, at the node that runs it.
pub trait Probes: Send + Sync {
    /// Starts counting gaps. Called just before the first step.
    fn begin(&self);

    /// Returns the observations so far.
    fn seen(&self) -> ClientObservations;

    /// Returns the full recording.
    fn recording(&self) -> Recording;
}
