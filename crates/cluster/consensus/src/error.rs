//! Error types, one per operation. `retryable()` reports whether the same call may succeed later.

use crate::disk::DiskError;
use std::time::Duration;
use twinsite_model::{Generation, NodeId};

/// Reason why the node stopped participating in Raft. It never resumes automatically, so the
/// process must exit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftStopReason {
    /// `shutdown` was called.
    #[error("the node was shut down")]
    Shutdown,
    /// The disk failed or is full. All acknowledged data is on it.
    #[error("the consensus stopped because of its disk: {0}")]
    Disk(#[source] DiskError),
    /// A committed entry cannot be read by this version.
    #[error(
        "committed log entry {index} cannot be decoded ({why}): this program is older than the \
         one that wrote it, or faulty; install the newer version and start again"
    )]
    Undecodable {
        /// Log index of the entry.
        index: u64,
        /// The decoder's error message.
        why: String,
    },
    /// A forced recovery excluded this node. Its log may hold entries that the cluster discarded,
    /// and its addresses may have other owners by now.
    #[error(
        "this node has generation {ours}, but a forced recovery started generation {theirs} \
         without it: move its data directory away and let this machine join again under a new \
         node id"
    )]
    Superseded {
        /// This node's generation.
        ours: Generation,
        /// The cluster's generation.
        theirs: Generation,
    },
    /// A peer knows this node with another disk, so the node has lost its votes and acknowledged
    /// entries.
    #[error(
        "node {peer} knows this node with another disk, so this node has lost its Raft state: \
         move its data directory away, and give it a new node id with `twinsite members \
         replace`; to start a new cluster instead, move the data directories of all nodes away"
    )]
    LostDisk { peer: NodeId },
    /// A majority of the voters belongs to another founding.
    #[error(
        "a majority of the voters (nodes {}) has another history than this node, because the \
         cluster was founded twice: this data directory may have the only real history, so do \
         not delete it; to keep it, stop them and run `twinsite recover` here; to keep theirs, \
         move it away and give this node a new id with `twinsite members replace`",
        .peers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    OtherHistory {
        /// Those voters.
        peers: Vec<NodeId>,
    },
    /// An unexpected internal error.
    #[error("the consensus stopped: {0}")]
    Internal(String),
}

impl RaftStopReason {
    /// Whether the cause is permanent. A supervisor must not restart the node then.
    pub const fn is_permanent(&self) -> bool {
        match self {
            Self::Disk(error) => error.is_permanent(),
            Self::Superseded { .. } | Self::LostDisk { .. } | Self::OtherHistory { .. } => true,
            Self::Shutdown | Self::Undecodable { .. } | Self::Internal(_) => false,
        }
    }
}

/// Reason why the node cannot start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftStartError {
    /// The disk cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The options contradict each other.
    #[error("the consensus cannot start: {0}")]
    Options(String),
    /// The log cannot be applied.
    #[error(transparent)]
    Stopped(#[from] RaftStopReason),
}

impl RaftStartError {
    /// Whether the error is permanent. A supervisor must not restart the node then.
    pub const fn is_permanent(&self) -> bool {
        match self {
            Self::Disk(error) => error.is_permanent(),
            Self::Stopped(reason) => reason.is_permanent(),
            Self::Options(_) => false,
        }
    }
}

/// Reason why a proposal failed or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader. The command was not applied.
    #[error("this node is not the leader{}", hint(*.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// This node is the leader, but no quorum has confirmed it recently. The command was not
    /// applied. Retry soon on *this* node.
    #[error("no quorum has confirmed this leader lately")]
    LeaseNotYetHeld,
    /// Too many proposals are pending. The command was not applied.
    #[error("too many proposals are waiting")]
    Busy,
    /// The command exceeds the protocol's size limit and was not applied.
    #[error("the command is {bytes} bytes; the limit is {max}")]
    TooLarge {
        /// Size of the command, in bytes.
        bytes: usize,
        /// The size limit, in bytes.
        max: usize,
    },
    /// The cluster's format does not allow the command, which was not applied.
    #[error(transparent)]
    Format(#[from] twinsite_model::Refusal),
    /// The command may or may not be applied, now or later. Retry with the same request ID, or
    /// check the state.
    #[error("it is unknown whether the command was applied")]
    OutcomeUnknown,
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] RaftStopReason),
}

impl ProposeError {
    /// Whether the same call, on this or another node, may succeed. [`Self::OutcomeUnknown`]
    /// counts, because commands carry a request id or are idempotent.
    pub fn retryable(&self) -> bool {
        !matches!(
            self,
            Self::TooLarge { .. } | Self::Format(_) | Self::Stopped(_)
        )
    }

    /// Whether the command is guaranteed never to be applied.
    pub fn certainly_not_done(&self) -> bool {
        !matches!(self, Self::OutcomeUnknown | Self::Stopped(_))
    }
}

/// Reason why a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node is not the leader.
    #[error("this node is not the leader{}", hint(*.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// No quorum responded in time.
    #[error("no quorum responded in time")]
    NoQuorum,
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] RaftStopReason),
}

impl ReadError {
    /// Whether the same call, on this or another node, may succeed.
    pub fn retryable(&self) -> bool {
        !matches!(self, Self::Stopped(_))
    }
}

/// Reason why a wait failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    #[error("the wait timed out")]
    TimedOut,
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] RaftStopReason),
}

/// Reason why a membership change failed or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This node is not the leader.
    #[error("this node is not the leader{}", hint(*.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The cluster has members already.
    #[error("the cluster has been initialised already")]
    AlreadyInitialised,
    /// The initial members do not include this node.
    #[error("this node is not among the initial members")]
    NotAmongMembers,
    /// Another change is running.
    #[error("another membership change is running")]
    InProgress,
    /// The id belonged to a node that was removed.
    #[error("node id {0} belongs to a removed node: choose a new id")]
    Retired(NodeId),
    #[error("node {0} is a member already")]
    AlreadyMember(NodeId),
    #[error("node {0} is not a member")]
    NotMember(NodeId),
    /// The learner has not caught up.
    #[error("node {node} is {behind} log entries behind: wait until it has caught up")]
    NotCaughtUp {
        node: NodeId,
        /// Its lag, in log entries.
        behind: u64,
    },
    /// The last voter cannot be removed.
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// The change may or may not have happened. Check the status.
    #[error("it is unknown whether the membership changed: check the member list")]
    OutcomeUnknown,
    /// openraft declined for a reason that the checks above should have caught.
    #[error("the membership cannot be changed: {0}")]
    Declined(String),
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] RaftStopReason),
}

impl MembershipError {
    /// Whether the same call, on this or another node, may succeed later.
    pub fn retryable(&self) -> bool {
        matches!(
            self,
            Self::NotLeader { .. }
                | Self::InProgress
                | Self::NotCaughtUp { .. }
                | Self::OutcomeUnknown
        )
    }
}

/// Reason why a leadership transfer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader.
    #[error("this node is not the leader{}", hint(*.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The target is not a voter.
    #[error("node {0} is not a voter")]
    NotVoter(NodeId),
    /// The target did not respond. No transfer was attempted.
    #[error("node {0} does not respond")]
    Unreachable(NodeId),
    /// The target responds so slowly that other nodes would start an election before it takes over.
    /// No transfer was attempted.
    #[error(
        "node {node} does not respond within {} ms, and would take over too late",
        .timeout.as_millis()
    )]
    TooSlow {
        node: NodeId,
        /// The required response time.
        timeout: Duration,
    },
    /// The target's log is behind. No transfer was attempted.
    #[error("node {node} is {behind} log entries behind")]
    NotCaughtUp {
        node: NodeId,
        /// Its lag, in log entries.
        behind: u64,
    },
    /// The transfer was attempted, but the target did not take over. An election is in progress.
    #[error("node {0} did not take over")]
    Failed(NodeId),
    /// The node stopped.
    #[error(transparent)]
    Stopped(#[from] RaftStopReason),
}

impl TransferError {
    /// Whether the same call, on this or another node, may succeed later.
    pub fn retryable(&self) -> bool {
        !matches!(self, Self::NotVoter(_) | Self::Stopped(_))
    }
}

fn hint(leader: Option<NodeId>) -> String {
    leader
        .map(|leader| format!("; node {leader} is"))
        .unwrap_or_default()
}
