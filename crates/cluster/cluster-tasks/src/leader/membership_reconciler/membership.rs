//! Reconciles the Raft membership with the specification.

use super::MembershipReconciler;
use crate::leader::transfer_leadership::transfer_leadership;
use crate::runtime::NodeRuntime;
use std::collections::{BTreeMap, BTreeSet};
use twinsite_consensus::{MemberRole, RaftStatus};
use twinsite_model::{ClusterSpec, DisabledRule, DisabledRules, NodeId};

/// Maximum lag, in log entries, at which a learner is promoted to voter.
const CAUGHT_UP: u64 = 20;

impl<M: NodeRuntime> MembershipReconciler<M> {
    /// Completes an interrupted membership change. Only this task changes the membership on the leader, so an
    /// earlier leader or a timed-out call left it.
    async fn finish_change(&self) {
        match self.raft.finish_change().await {
            Ok(()) => tracing::info!("interrupted membership change completed"),
            Err(error) => tracing::debug!(%error, "interrupted membership change still incomplete"),
        }
    }

    /// Reconciles the membership with the specification. A round changes at most one voter, and any number of edge nodes.
    pub(super) async fn compare_members(
        &self,
        spec: &ClusterSpec,
        status: &RaftStatus,
        complaints: &mut BTreeSet<NodeId>,
    ) {
        if status.is_changing {
            if !DisabledRules::for_thread().has(DisabledRule::HalfDoneChangeStays) {
                self.finish_change().await;
            }
            return;
        }
        let wanted: BTreeMap<NodeId, _> = spec.nodes.iter().map(|node| (node.id, node)).collect();
        for (id, node) in &wanted {
            let address = node.peer.to_string();
            let changed = match status.members.get(id) {
                None => self.raft.add_learner(*id, &address).await,
                Some(member) if member.address != address => self.raft.change_address(*id, &address).await,
                Some(member) if member.role == MemberRole::Learner && node.kind.votes() => {
                    let known = member.matched.map(|index| index.0);
                    let newest = status.last_log.map_or(0, |index| index.0);
                    if known.is_none_or(|known| known + CAUGHT_UP < newest) {
                        continue;
                    }
                    self.raft.promote(*id).await
                }
                Some(_) => continue,
            };
            match changed {
                Ok(()) => {
                    complaints.remove(id);
                    tracing::info!(node = %node.name, "membership updated to match the specification");
                    if node.kind.votes() {
                        return;
                    }
                }
                // A change that fails (for a retired ID, for example) must not block the others.
                Err(error) if complaints.insert(*id) => {
                    tracing::warn!(node = %node.name, %error, "membership change failed; retrying");
                }
                Err(error) => tracing::debug!(node = %node.name, %error, "membership change failed"),
            }
        }
        // A leader cannot remove itself; its successor does.
        if !wanted.contains_key(&self.me) {
            transfer_leadership(self.me, &self.raft, &self.controller_task).await;
            return;
        }
        let gone = status.members.keys().find(|id| !wanted.contains_key(id));
        if let Some(id) = gone {
            match self.raft.remove(*id).await {
                Ok(()) => tracing::info!(node = %id, "member removed"),
                Err(error) => tracing::debug!(node = %id, %error, "member not removed yet"),
            }
        }
    }
}
