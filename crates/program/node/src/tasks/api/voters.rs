//! Voters that this node reaches: whether they can form a quorum, and which are missing.

use crate::tasks::shared::NodeShared;
use std::collections::BTreeSet;
use twinsite_api::{ApiError, ErrorReason};
use twinsite_model::NodeId;

/// Voters, as one node sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Voters {
    all: BTreeSet<NodeId>,
    /// Nodes that answer, this one included.
    pub heard: BTreeSet<NodeId>,
}

impl Voters {
    /// Combines the membership that this node knows with the peers that it reaches.
    pub(crate) fn of(shared: &NodeShared) -> Self {
        let all = shared.node.raft.status().borrow().voters().collect();
        Self {
            all,
            heard: shared.node.reachable_nodes(),
        }
    }

    /// Whether the reachable voters form a quorum. If not, there is no leader that this node could
    /// follow.
    pub(crate) fn are_quorum(&self) -> bool {
        !self.all.is_empty() && self.all.intersection(&self.heard).count() >= self.needed()
    }

    fn needed(&self) -> usize {
        self.all.len() / 2 + 1
    }

    /// Returns the error for a request that needs a quorum. It names the missing voters.
    pub(super) fn no_quorum(&self, shared: &NodeShared) -> ApiError {
        let state = shared.node.raft.state();
        ApiError::new(
            ErrorReason::NoQuorum,
            self.describe(shared.name.as_str(), &|node| state.node_name(node)),
        )
    }

    fn describe(&self, me: &str, name: &dyn Fn(NodeId) -> String) -> String {
        let missing: Vec<_> = self
            .all
            .difference(&self.heard)
            .map(|node| name(*node))
            .collect();
        if self.all.is_empty() {
            return format!("no quorum: {me} is not a member of the cluster yet");
        }
        if missing.is_empty() {
            return "no quorum responded in time".to_owned();
        }

        format!(
            "no quorum: {me} does not hear {}, and {} of {} voters are needed; restart them, or \
             repair their network",
            missing.join(", "),
            self.needed(),
            self.all.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(all: &[u64], heard: &[u64]) -> Voters {
        let set = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        Voters {
            all: set(all),
            heard: set(heard),
        }
    }

    #[test]
    fn more_than_half_of_all_voters_are_a_quorum() {
        for (all, heard, expected) in [
            (&[1][..], &[1][..], true),
            (&[1, 2, 3], &[1, 2], true),
            (&[1, 2, 3], &[1, 7, 8], false),
            (&[1, 2, 3, 4], &[1, 2], false),
            (&[], &[1], false),
        ] {
            assert_eq!(
                voters(all, heard).are_quorum(),
                expected,
                "{heard:?} of {all:?}"
            );
        }
    }

    #[test]
    fn missing_voters_are_named() {
        let description =
            voters(&[1, 2, 3], &[1]).describe("gra-1", &|node| format!("node-{node}"));
        assert!(
            description.contains("gra-1 does not hear node-2, node-3, and 2 of 3 voters"),
            "{description}"
        );
    }
}
