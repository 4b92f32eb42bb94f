//! Options of a Raft node, and their translation into openraft's configuration.

use crate::error::RaftStartError;
use openraft::{Config, SnapshotPolicy};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_membership::MembershipCheck;
use twinsite_model::{ClusterName, ClusterSpec, Format, NodeId, Timing};

/// Bias of openraft's own election timer, which applies when the election schedule has produced no
/// leader. Only the lower bound of its random range differs. The upper bound is the voters' lease
/// and must be the same on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ElectionBias {
    /// The configured range.
    #[default]
    Normal,
    /// The latest possible timeout, for a witness. A witness is never barred, because it may hold
    /// the only up-to-date log.
    Reluctant,
}

/// Configuration of one node's Raft instance.
#[derive(Debug, Clone)]
pub struct RaftOptions {
    pub cluster: ClusterName,
    pub node: NodeId,
    /// The newest encoding that this program reads. An entry in a newer one stops the node.
    pub format_max: Format,
    /// The cluster that this node founds, unless it or a peer has a history.
    pub founding: Option<FoundingPlan>,
    /// Gets the exclusions of the state before anything else learns of them. The transport checks
    /// its peers with it.
    pub membership: MembershipCheck,
    /// Heartbeat and election timeouts.
    pub timing: Timing,
    pub bias: ElectionBias,
    /// Delay before the node participates. It must be at least `election_max` minus the age of the
    /// process. A restarted voter has forgotten which leader holds its lease, and must not vote
    /// until that lease expires.
    pub start_delay: Duration,
    /// Time after which the outcome of a proposal counts as unknown.
    pub propose_timeout: Duration,
    /// Timeout for the quorum round of a read.
    pub read_timeout: Duration,
    /// Maximum number of concurrent proposals.
    pub proposals_max: usize,
    /// Number of entries after which a snapshot is taken.
    pub snapshot_after: u64,
    /// Number of entries kept in the log after a snapshot, so that a slightly lagging peer needs no
    /// snapshot.
    pub keep_after_snapshot: u64,
    /// Number of changes buffered for a slow subscriber. A takeover of 100 floating IPs has about a
    /// thousand.
    pub subscription_capacity: usize,
}

impl RaftOptions {
    /// Returns the default options.
    pub fn new(cluster: ClusterName, node: NodeId, timing: Timing) -> Self {
        Self {
            cluster,
            node,
            format_max: Format::NEWEST,
            founding: None,
            membership: MembershipCheck::default(),
            timing,
            bias: ElectionBias::default(),
            start_delay: timing.election_max,
            propose_timeout: 4 * timing.election_max,
            read_timeout: timing.election_max,
            proposals_max: 1_024,
            snapshot_after: 1_000,
            keep_after_snapshot: 200,
            subscription_capacity: 2_048,
        }
    }

    /// Returns these options with another timing, and with the timeouts that follow from it.
    pub(crate) fn with_timing(&self, timing: Timing) -> Self {
        let Self {
            propose_timeout,
            read_timeout,
            ..
        } = Self::new(self.cluster.clone(), self.node, timing);
        Self {
            timing,
            propose_timeout,
            read_timeout,
            ..self.clone()
        }
    }

    pub(crate) fn config(&self) -> Result<Config, RaftStartError> {
        let ms = |duration: Duration| duration.as_millis() as u64;
        let min = ms(self.timing.election_min);
        let max = ms(self.timing.election_max);
        if min + 2 > max {
            return Err(RaftStartError::Options(format!(
                "election_min ({min} ms) must be at least 2 ms below election_max ({max} ms)"
            )));
        }

        let election_timeout_min = match self.bias {
            ElectionBias::Normal => min,
            ElectionBias::Reluctant => max - 1,
        };

        let config = Config {
            cluster_name: self.cluster.to_string(),
            heartbeat_interval: ms(self.timing.heartbeat),
            election_timeout_min,
            election_timeout_max: max,
            // A node returning from a partition must not depose a healthy leader.
            enable_pre_vote: Some(true),
            // A restarted leader must be elected again, because its former leadership may be stale.
            enable_leader_restore: Some(false),
            // A peer that lost its log is a new peer and needs a new ID.
            allow_log_reversion: Some(false),
            // Retry an unreachable peer quickly, because it may be needed for a quorum.
            backoff: Some("20ms 40ms ...200ms".to_owned()),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_after),
            max_in_snapshot_log_to_keep: self.keep_after_snapshot,
            // Purge in batches, because each purge costs a disk commit.
            purge_batch_size: (self.snapshot_after / 10).max(1),
            install_snapshot_timeout: 10_000,
            max_payload_entries: 300,
            api_channel_size: Some(4_096),
            notification_channel_size: Some(16_384),
            ..Config::default()
        };

        config
            .validate()
            .map_err(|error| RaftStartError::Options(error.to_string()))
    }
}

/// The nodes of a cluster that this node founds, with their addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundingPlan {
    /// The first voters, including this node.
    pub voters: BTreeMap<NodeId, String>,
    /// The other nodes. They are only asked for a history.
    pub others: BTreeMap<NodeId, String>,
    /// Whether a majority is not enough, because this node knows of an earlier founding. Every
    /// voter must then confirm that it has no history.
    pub needs_all_voters: bool,
}

impl FoundingPlan {
    /// Returns the plan for the nodes of a specification.
    pub fn of(spec: &ClusterSpec) -> Self {
        let nodes = |votes: bool| {
            let nodes = spec.nodes.iter().filter(|node| node.kind.votes() == votes);
            nodes.map(|node| (node.id, node.peer.to_string())).collect()
        };
        Self {
            voters: nodes(true),
            others: nodes(false),
            needs_all_voters: false,
        }
    }
}
