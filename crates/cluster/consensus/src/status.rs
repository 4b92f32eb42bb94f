//! Raft status, for display and as a hint. No safety decision may depend on it.

use crate::changes::StateBroadcast;
use crate::error::RaftStopReason;
use crate::raft_types::{LogId, Types};
use openraft::{AsyncRuntime, RaftMetrics, ServerState};
use std::collections::BTreeMap;
use std::fmt;
use twinsite_model::NodeId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogIndex(pub u64);

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// The member votes.
    Voter,
    /// The member only receives the log.
    Learner,
}

/// A member as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's address, before translation.
    pub address: String,
    pub role: MemberRole,
    /// The last entry that the member is known to have on disk. Available on the leader only.
    pub matched: Option<LogIndex>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    pub node: NodeId,
    /// Whether the node participates. It starts once any voter's lease granted by its previous
    /// incarnation has expired.
    pub started: bool,
    /// Reason why the node stopped participating.
    pub stopped: Option<RaftStopReason>,
    pub term: u64,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// Whether this node believes it is the leader. Only a hint, because a partitioned leader keeps
    /// believing it.
    pub is_leader: bool,
    /// The last entry in the log.
    pub last_log: Option<LogIndex>,
    /// The last entry known to be committed.
    pub committed: Option<LogIndex>,
    /// The last applied entry.
    pub applied: Option<LogIndex>,
    /// The last entry in the snapshot.
    pub snapshot: Option<LogIndex>,
    /// The last entry purged from the log.
    pub purged: Option<LogIndex>,
    pub members: BTreeMap<NodeId, MemberStatus>,
    /// Whether a membership change is in progress: the configuration is joint, or not committed
    /// yet.
    pub is_changing: bool,
}

impl RaftStatus {
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.members
            .iter()
            .filter(|(_, member)| member.role == MemberRole::Voter)
            .map(|(node, _)| *node)
    }

    pub(crate) fn read<RT: AsyncRuntime>(
        metrics: &RaftMetrics<Types<RT>>,
        published: &StateBroadcast,
        started: bool,
    ) -> Self {
        let index = |id: &Option<LogId>| id.as_ref().map(|id| LogIndex(id.index));
        let membership = metrics.membership_config.membership();
        let voters: Vec<_> = membership.voter_ids().collect();
        let member = |node: &u64, address: &str| MemberStatus {
            address: address.to_owned(),
            role: if voters.contains(node) {
                MemberRole::Voter
            } else {
                MemberRole::Learner
            },
            matched: metrics
                .replication
                .as_ref()
                .and_then(|matched| matched.get(node))
                .and_then(|id| id.as_ref().map(|id| LogIndex(id.index))),
        };

        let stopped = published.stopped();
        Self {
            node: NodeId(metrics.id),
            started,
            is_leader: metrics.state == ServerState::Leader && stopped.is_none(),
            leader: metrics.current_leader.map(NodeId),
            stopped,
            term: metrics.current_term,
            last_log: metrics.last_log_index.map(LogIndex),
            committed: index(&metrics.local_committed),
            applied: published.applied_index(),
            snapshot: index(&metrics.snapshot),
            purged: index(&metrics.purged),
            members: membership
                .nodes()
                .map(|(node, address)| (NodeId(*node), member(node, &address.0)))
                .collect(),
            // The next leader may undo an uncommitted configuration.
            is_changing: membership.get_joint_config().len() > 1
                || index(metrics.membership_config.log_id()) > index(&metrics.local_committed),
        }
    }
}
