//! The result of `explain`.

use super::prediction::Prediction;
use crate::evidence::grade::Grade;
use crate::evidence::proofs::Proof;
use crate::moves::rule_result::RuleResult;
use crate::moves::wait_reason::WaitReason;
use std::time::Duration;
use twinsite_model::{
    FloatingIpName, NodeId, NodeName, OperationId, OperationKind, Reason, SiteName, Step, Token,
    WallTime,
};

/// Explanation of the current state of one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    pub ip: FloatingIpName,
    /// Whether the explaining node is the leader. A follower knows only the committed state,
    /// without reports.
    pub by_leader: bool,
    /// The owner, and why it is the owner.
    pub owner: Option<OwnerExplanation>,
    /// The running move.
    pub moving: Option<MoveExplanation>,
    /// Reasons why the address is not being moved; empty during a move, unless its provider is
    /// overdue.
    pub quiet: Vec<NoMoveReason>,
    /// Whether the address could fail over now, if its owner died.
    pub failover: Forecast,
    /// Every node that may own, and whether it could own the address.
    pub candidates: Vec<CandidateExplanation>,
    /// What is known of each part of a client's path, at each candidate. Empty on a follower.
    pub proofs: Vec<Proof>,
    /// Number of further voter failures that the quorum survives. `None` on a follower, and while a
    /// voter is awaited.
    pub tolerated_failures: Option<u32>,
}

/// The owner of an address, and how it became the owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerExplanation {
    pub node: NodeId,
    /// Its name, if it is in the specification.
    pub name: Option<NodeName>,
    pub site: Option<SiteName>,
    pub token: Token,
    /// Time at which it became the owner.
    pub since: WallTime,
    /// Whether its right to renew was revoked.
    pub revoked: bool,
    /// The operation that made it the owner, with its kind and reason, if still in the history.
    pub made_by: Option<(OperationId, OperationKind, Reason)>,
    /// Time since this leader last granted its lease. `None` if there was no grant in this term.
    pub last_grant_age: Option<Duration>,
    /// Whether its reports are fresh, or its first report may still arrive.
    pub heard: bool,
}

/// The running move of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveExplanation {
    pub operation: OperationId,
    pub kind: OperationKind,
    pub reason: Reason,
    /// The intended owner.
    pub target: NodeId,
    /// The current step.
    pub step: Option<Step>,
    /// Description of the condition that the move is waiting for.
    pub waiting_for: String,
}

/// Reason why an address is not being moved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoMoveReason {
    /// This node is not the leader, so it makes no decisions.
    NotLeader,
    /// The owner renews its lease, and its site has healthy upstreams.
    OwnerWell,
    /// The owner is impaired or dead.
    OwnerBroken {
        /// The cause.
        why: String,
        /// Whether another candidate is better, so that the address moves if the fault lasts.
        has_better: bool,
    },
    /// The owner is silent, but its lease may still be valid.
    LeaseMayHold {
        /// Maximum remaining validity.
        remaining: Duration,
    },
    /// There is a reason to move, and the leader waits for a limited time.
    Waiting {
        reason: WaitReason,
        /// Remaining wait.
        remaining: Duration,
    },
    /// The address has a committed owner, but the provider does not route it there yet.
    FailoverPending {
        /// The reason for the delay.
        why: String,
    },
    /// The owner's site has no healthy upstream, and no other site is demonstrably better.
    NoSiteBetter,
    /// The owner's site has no healthy upstream, and the Redis of the meeting servers is down or
    /// has just returned.
    RedisOutage,
    /// The owner's site has no healthy upstream, and a move would close tunnels that still work.
    OpenTunnels,
    /// There is a reason to move, and a rule forbids it.
    RulesForbid {
        reason: Reason,
        rules: Vec<RuleResult>,
    },
    /// There is a reason to move, but no candidate.
    NoCandidate {
        reason: Reason,
        /// The reason that excludes each node.
        unfit: Vec<String>,
    },
    /// Moves are only logged.
    ObserveOnly,
    /// A proposal is pending.
    Proposing,
}

/// Whether an address could fail over, to which node and how fast.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Forecast {
    /// A failover is possible.
    Possible {
        /// The node that would take over.
        target: NodeId,
        /// Predicted outage if the owner's process crashes and its guardian reports that.
        after_crash: Prediction,
        /// Predicted outage if the owner's whole machine goes silent.
        after_silence: Prediction,
    },
    /// A failover is not possible.
    Impossible {
        /// The rule results for the best candidate; empty if there is none.
        rules: Vec<RuleResult>,
        /// The reasons, one per line.
        why: Vec<String>,
    },
    /// Unknown, because this node is not the leader, or still awaits first reports.
    Unknown,
}

/// One node as a possible owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CandidateExplanation {
    pub node: NodeId,
    /// Rank among the candidates, with 0 the best; `None` if the node is not a candidate.
    pub rank: Option<u32>,
    /// Reason why the node is not a candidate.
    pub unfit: Option<String>,
    pub grade: Grade,
    /// The cause of the grade, or the failure of the last move or rehearsal to the node.
    pub grade_cause: Option<String>,
    /// Time for which this leader has seen the grade.
    pub grade_age: Duration,
}
