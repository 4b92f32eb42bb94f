//! Reconciles the Raft membership with the specification.
//!
//! Every node joins as a learner, which receives the log and has no vote. An edge node stays one.

use super::MembershipReconciler;
use crate::leader::transfer_leadership::transfer_leadership;
use crate::runtime::NodeRuntime;
use std::collections::{BTreeMap, BTreeSet};
use twinsite_consensus::{LogIndex, MemberRole, RaftStatus};
use twinsite_controller::{Contact, Controller};
use twinsite_model::{ClusterSpec, DisabledRule, NodeId};

/// Maximum lag, in log entries, at which a learner is promoted to voter.
const PROMOTION_LAG_MAX: u64 = 20;

impl<M: NodeRuntime> MembershipReconciler<M> {
    /// Completes an interrupted membership change. Only this task changes the membership on the
    /// leader, so an earlier leader or a timed-out call left it.
    async fn finish_change(&self) {
        match self.raft.finish_change().await {
            Ok(()) => tracing::info!("interrupted membership change completed"),
            Err(error) => tracing::debug!(%error, "interrupted membership change still incomplete"),
        }
    }

    /// Whether a learner and the running voters reach each other. Otherwise its vote would lower
    /// the tolerance.
    async fn is_connected(&self, learner: NodeId, status: &RaftStatus) -> bool {
        let state = self.raft.state();
        let read = move |controller: &Controller| {
            controller.contacts(M::boot_now(), M::wall_now(), &state)
        };
        let Ok(Some(contacts)) = self.controller_task.inspect(read).await else {
            return false;
        };

        let peers = contacts
            .into_iter()
            .map(|(node, contact)| (node, contact.map(|report| report.peers_heard)));
        reach_each_other(learner, self.me, status.voters(), &peers.collect())
    }

    /// Runs one round of changes that bring the membership closer to the specification. An
    /// interrupted change is completed first. Additions, new addresses and promotions precede
    /// removals. A round changes at most one voter, and removes at most one member. `warned_nodes`
    /// has the nodes whose failed change is logged already.
    pub(super) async fn compare_members(
        &self,
        spec: &ClusterSpec,
        status: &RaftStatus,
        warned_nodes: &mut BTreeSet<NodeId>,
    ) {
        // Raft allows one change at a time, and the last one is still joint or uncommitted.
        if status.is_changing {
            if DisabledRule::HalfDoneChangeStays.is_seeded() {
                return;
            }
            self.finish_change().await;
            return;
        }

        let wanted: BTreeMap<NodeId, _> = spec.nodes.iter().map(|node| (node.id, node)).collect();
        for (id, node) in &wanted {
            let address = node.peer.to_string();
            let changed = match status.members.get(id) {
                None => self.raft.add_learner(*id, &address).await,
                Some(member) if member.address != address => {
                    self.raft.change_address(*id, &address).await
                }
                Some(member) if member.role == MemberRole::Learner && node.kind.votes() => {
                    if !has_caught_up(member.matched, status)
                        || !self.is_connected(*id, status).await
                    {
                        continue;
                    }
                    self.raft.promote(*id).await
                }
                // No voter needs a demotion, because the cluster rejects such a specification.
                Some(_) => continue,
            };

            match changed {
                Ok(()) => {
                    warned_nodes.remove(id);
                    tracing::info!(
                        node = %node.name,
                        "membership updated to match the specification"
                    );
                    // The voters may now differ from `status`, so further changes wait for a new
                    // round. An edge node does not affect the majority.
                    if node.kind.votes() {
                        return;
                    }
                }
                // A change that fails (for a retired ID, for example) must not block the others.
                Err(error) if warned_nodes.insert(*id) => {
                    tracing::warn!(node = %node.name, %error, "membership change failed; retrying");
                }
                Err(error) => {
                    tracing::debug!(node = %node.name, %error, "membership change failed");
                }
            }
        }

        // A leader cannot remove itself; its successor does.
        if !wanted.contains_key(&self.me) {
            transfer_leadership(self.me, &self.raft, &self.controller_task).await;
            return;
        }

        let surplus_member = status.members.keys().find(|id| !wanted.contains_key(id));
        if let Some(id) = surplus_member {
            match self.raft.remove(*id).await {
                Ok(()) => tracing::info!(node = %id, "member removed"),
                Err(error) => tracing::debug!(node = %id, %error, "member not removed yet"),
            }
        }
    }
}

/// Whether a learner whose log ends at `last_entry` is close to the leader's. A lagging voter would
/// count towards the majority without helping to commit.
fn has_caught_up(last_entry: Option<LogIndex>, status: &RaftStatus) -> bool {
    let leader_index = status.last_log.map_or(0, |index| index.0);
    last_entry.is_some_and(|entry| entry.0 + PROMOTION_LAG_MAX >= leader_index)
}

/// `peers` has the peers that each node reaches. A silent voter is down, and no obstacle.
fn reach_each_other(
    learner: NodeId,
    leader: NodeId,
    mut voters: impl Iterator<Item = NodeId>,
    peers: &BTreeMap<NodeId, Contact<BTreeSet<NodeId>>>,
) -> bool {
    let Some(Contact::Heard(by_learner)) = peers.get(&learner) else {
        return false;
    };
    if !by_learner.contains(&leader) {
        return false;
    }

    voters.all(|voter| match peers.get(&voter) {
        Some(Contact::Heard(by_voter)) => {
            by_voter.contains(&learner) && by_learner.contains(&voter)
        }
        Some(Contact::Awaited { .. }) => false,
        Some(Contact::Silent) | None => true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_waits_for_the_first_report_of_each_voter() {
        let is_promoted = |second_voter| {
            let peers = BTreeMap::from([
                (NodeId(1), Contact::Heard([NodeId(4)].into())),
                (NodeId(2), second_voter),
                (NodeId(4), Contact::Heard([NodeId(1)].into())),
            ]);
            reach_each_other(NodeId(4), NodeId(1), (1..=2).map(NodeId), &peers)
        };

        assert!(!is_promoted(Contact::Awaited {
            until: twinsite_model::BootTime::default()
        }));
        assert!(is_promoted(Contact::Silent));
    }

    #[test]
    fn a_learner_needs_both_directions_to_each_running_voter() {
        let is_promoted = |heard: &[(u64, &[u64])]| {
            let heard = heard.iter().map(|(node, peers)| {
                (
                    NodeId(*node),
                    Contact::Heard(peers.iter().copied().map(NodeId).collect()),
                )
            });
            reach_each_other(NodeId(4), NodeId(1), (1..=3).map(NodeId), &heard.collect())
        };
        assert!(
            is_promoted(&[(1, &[2, 4]), (2, &[1, 4]), (4, &[1, 2])]),
            "voter 3 is down"
        );

        assert!(
            !is_promoted(&[(1, &[2, 4]), (2, &[1, 4])]),
            "the leader's firewall drops its reports"
        );
        assert!(
            !is_promoted(&[(1, &[2, 4]), (2, &[1, 4]), (4, &[1])]),
            "another firewall drops its calls"
        );
        assert!(
            !is_promoted(&[(1, &[2, 4]), (2, &[1]), (4, &[1, 2])]),
            "its own firewall drops a voter's calls"
        );
    }
}
