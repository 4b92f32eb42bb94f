//! Removes a member or withdraws its certificate, but only if the rest keeps a quorum. A removal is done when the node has left the Raft membership.

use super::NodeBackend;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use twinsite_api::{ApiBackend, ApiError, ErrorReason, Mutation};
use twinsite_controller::{NodeReport, OperatorAction};
use twinsite_model::{CertificateSerial, Command, NodeId, Revision};

/// Maximum time for one response. A client waits 1.5 s for a node, then it tries the next one.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_200);
/// Maximum share of that time for deciding whether the removal is safe. A new leader does not have all reports yet.
const JUDGE_TIMEOUT: Duration = Duration::from_millis(700);
/// Polling interval.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Reason why a node cannot be removed now.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Obstacle {
    /// An earlier membership or leader change is still in progress.
    Changing,
    /// There would be no voter.
    LastVoter,
    /// The reachable voters would not be a quorum of the remaining ones.
    NoQuorum {
        /// Remaining voters that are reachable.
        heard: Vec<NodeId>,
        /// Remaining voters that are unreachable.
        silent: Vec<NodeId>,
        /// Quorum size of the remaining voters.
        needed: usize,
    },
}

/// Checks a removal against the current voters and those in contact with the leader, including the leader itself.
fn check_quorum_after_removal(
    voters: &BTreeSet<NodeId>,
    heard: &BTreeSet<NodeId>,
    node: NodeId,
) -> Result<(), Obstacle> {
    if !voters.contains(&node) {
        return Ok(()); // the node has no vote
    }
    let rest = voters.iter().copied().filter(|voter| *voter != node);
    let (heard, silent): (Vec<_>, Vec<_>) = rest.partition(|voter| heard.contains(voter));
    let of = heard.len() + silent.len();
    if of == 0 {
        return Err(Obstacle::LastVoter);
    }
    let needed = of / 2 + 1;
    if heard.len() >= needed { Ok(()) } else { Err(Obstacle::NoQuorum { heard, silent, needed }) }
}

/// Whether the other voters in contact with the leader are a quorum of all voters.
fn keeps_quorum_without(voters: &BTreeSet<NodeId>, heard: &BTreeSet<NodeId>, node: NodeId) -> bool {
    !voters.contains(&node)
        || 2 * voters.intersection(heard).filter(|voter| **voter != node).count() > voters.len()
}

impl NodeBackend {
    /// Removes a member. Returns whether it has already left the Raft membership; the caller may repeat the
    /// call to find out later.
    pub(super) async fn remove_member(
        &self,
        caller: &str,
        mutation: Mutation,
        node: NodeId,
    ) -> Result<(Revision, bool), ApiError> {
        self.require_leader()?;
        let (began, dry_run) = (Instant::now(), mutation.dry_run);
        let state = self.shared.node.raft.state();
        let revision = if state.retired_nodes.contains(&node) {
            state.revision
        } else {
            self.may_remove(node, began + JUDGE_TIMEOUT).await?;
            if node == self.shared.node.me && !dry_run {
                self.leave_to_next_leader().await?;
            }
            self.change(caller, mutation, OperatorAction::Propose(Command::RetireNode { node })).await?
        };
        Ok((revision, !dry_run && self.is_gone(node, began + ANSWER_TIMEOUT).await))
    }

    /// Withdraws a certificate. A voter that uses it still counts for the size of the quorum, but has no vote.
    pub(super) async fn withdraw(
        &self,
        caller: &str,
        mutation: Mutation,
        serial: CertificateSerial,
        reason: String,
    ) -> Result<Revision, ApiError> {
        self.require_leader()?;
        let is_own = self.shared.credentials.view().is_some_and(|own| own.serial == serial);
        let uses = |report: &NodeReport| report.certificate.as_ref().is_some_and(|it| it.serial == serial);
        // This node's last report may still have the certificate from before a renewal.
        let other =
            self.reports().await.into_iter().filter(|report| report.node != self.shared.node.me).find(uses);
        if let Some(node) = is_own.then_some(self.shared.node.me).or(other.map(|report| report.node)) {
            self.may_cut_off(node).await?;
        }
        if is_own && !mutation.dry_run {
            self.leave_to_next_leader().await?;
        }
        self.change(
            caller,
            mutation,
            OperatorAction::Propose(Command::WithdrawCertificate { serial, reason }),
        )
        .await
    }

    async fn may_cut_off(&self, node: NodeId) -> Result<(), ApiError> {
        let until = Instant::now() + JUDGE_TIMEOUT;
        let voters: BTreeSet<_> = self.shared.node.raft.status().borrow().voters().collect();
        while !keeps_quorum_without(&voters, &self.heard().await.unwrap_or_default(), node) {
            self.require_leader()?;
            if Instant::now() + LOOK_EVERY >= until {
                let name = self.shared.node.raft.state().node_name(node);
                let problem = format!(
                    "the certificate of {name} cannot be withdrawn: the quorum needs its vote; `twinsite members remove` the voters \
                     that are not heard, and then {name}"
                );
                return Err(ApiError::new(ErrorReason::Refused, problem));
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Fails once another node leads. That node then excludes this one, so that no election is needed.
    async fn leave_to_next_leader(&self) -> Result<(), ApiError> {
        twinsite_cluster_tasks::transfer_leadership(
            self.shared.node.me,
            &self.shared.node.raft,
            &self.shared.node.controller_task,
        )
        .await;
        self.require_leader()
    }

    async fn may_remove(&self, node: NodeId, until: Instant) -> Result<(), ApiError> {
        loop {
            let Err(obstacle) = self.check_removal(node).await else { return Ok(()) };
            self.require_leader()?;
            if Instant::now() + LOOK_EVERY >= until {
                return Err(self.cannot_remove(node, &obstacle));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn check_removal(&self, node: NodeId) -> Result<(), Obstacle> {
        let (voters, is_changing) = {
            let status = self.shared.node.raft.status();
            let status = status.borrow();
            (status.voters().collect::<BTreeSet<_>>(), status.is_changing)
        };
        let state = self.shared.node.raft.state();
        let is_leaving = voters.iter().any(|voter| state.retired_nodes.contains(voter));
        if is_changing || is_leaving {
            return Err(Obstacle::Changing);
        }
        // `None`: leadership is being handed over.
        let heard = self.heard().await.ok_or(Obstacle::Changing)?;
        check_quorum_after_removal(&voters, &heard, node)
    }

    fn cannot_remove(&self, node: NodeId, obstacle: &Obstacle) -> ApiError {
        let state = self.shared.node.raft.state();
        let name = |node: &NodeId| state.node_name(*node);
        let names = |nodes: &[NodeId]| nodes.iter().map(name).collect::<Vec<_>>().join(", ");
        let node = name(&node);
        match obstacle {
            Obstacle::Changing => ApiError::new(
                ErrorReason::Busy,
                "an earlier membership change is not done yet; try again in a moment",
            ),
            Obstacle::LastVoter => ApiError::new(
                ErrorReason::Refused,
                format!("{node} cannot be removed: it is the last node that votes"),
            ),
            Obstacle::NoQuorum { heard, silent, needed } => {
                let of = heard.len() + silent.len();
                let heard = if heard.is_empty() { "none".to_owned() } else { names(heard) };
                let problem = format!(
                    "{node} cannot be removed: the cluster would lose its quorum. Of the {of} voters that remain, {needed} \
                     are needed, and heard are: {heard}. Not heard: {}; bring them back, or remove them first",
                    names(silent)
                );
                ApiError::new(ErrorReason::Refused, problem)
            }
        }
    }

    /// Waits up to `until` for a node to leave the Raft membership. Returns whether it has.
    async fn is_gone(&self, node: NodeId, until: Instant) -> bool {
        let mut status = self.shared.node.raft.status();
        let gone = status.wait_for(|status| !status.is_changing && !status.members.contains_key(&node));
        matches!(timeout_at(until, gone).await, Ok(Ok(_)))
    }

    /// Returns the lowest node id above all that were ever used.
    pub(super) fn unused_node_id(&self) -> NodeId {
        let state = self.shared.node.raft.state();
        let status = self.shared.node.raft.status();
        let status = status.borrow();
        let members = status.members.keys().copied();
        let named = state.spec.iter().flat_map(|spec| &spec.nodes).map(|node| node.id);
        let exclusions = self.shared.node.raft.membership_check().exclusions();
        let used =
            state.retired_nodes.iter().chain(exclusions.removed.keys()).copied().chain(named).chain(members);
        NodeId(used.map(|node| node.0).max().unwrap_or(0) + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
        ids.into_iter().map(NodeId).collect()
    }

    #[test]
    fn a_removal_leaves_a_reachable_quorum() {
        let heard = nodes([3, 4, 5]); // 1 and 2 are off
        let refused = check_quorum_after_removal(&nodes(1..=5), &heard, NodeId(4));
        let expected = Obstacle::NoQuorum {
            heard: vec![NodeId(3), NodeId(5)],
            silent: vec![NodeId(1), NodeId(2)],
            needed: 3,
        };
        assert_eq!(refused, Err(expected));
        assert_eq!(check_quorum_after_removal(&nodes(1..=5), &heard, NodeId(1)), Ok(()));
        assert_eq!(check_quorum_after_removal(&nodes(2..=5), &heard, NodeId(2)), Ok(()));
        assert_eq!(check_quorum_after_removal(&nodes(3..=5), &heard, NodeId(4)), Ok(()));
    }

    #[test]
    fn a_withdrawal_leaves_a_quorum_of_all_voters() {
        assert!(keeps_quorum_without(&nodes(1..=3), &nodes(1..=3), NodeId(2)));
        assert!(!keeps_quorum_without(&nodes(1..=3), &nodes([1, 2]), NodeId(2)));
        assert!(keeps_quorum_without(&nodes(1..=3), &nodes([1, 2]), NodeId(3)), "it is not heard anyway");
        assert!(keeps_quorum_without(&nodes(1..=3), &nodes([1, 2, 9]), NodeId(9)), "it has no vote");
    }

    #[test]
    fn a_learner_is_removable_but_the_last_voter_is_not() {
        assert_eq!(check_quorum_after_removal(&nodes(1..=3), &nodes([1]), NodeId(9)), Ok(()));
        assert_eq!(check_quorum_after_removal(&nodes([1]), &nodes([1]), NodeId(1)), Err(Obstacle::LastVoter));
        assert_eq!(check_quorum_after_removal(&nodes([1, 2]), &nodes([1]), NodeId(2)), Ok(()));
        assert!(check_quorum_after_removal(&nodes([1, 2]), &nodes([1]), NodeId(1)).is_err());
    }

    /// Allowed removals, in any order, always leave a reachable quorum of the remaining voters.
    #[test]
    fn no_order_of_allowed_removals_ends_the_quorum() {
        for alive in 0..32_u64 {
            let heard = nodes((0..5).filter(|node| alive >> node & 1 == 1));
            let mut open = vec![nodes(0..5)];
            while let Some(voters) = open.pop() {
                if voters.intersection(&heard).count() <= voters.len() / 2 {
                    assert_eq!(voters.len(), 5, "{heard:?}: the quorum was lost at {voters:?}");
                    continue; // no removal can commit without a quorum
                }
                for node in
                    voters.iter().filter(|node| check_quorum_after_removal(&voters, &heard, **node).is_ok())
                {
                    open.push(voters.iter().copied().filter(|voter| voter != node).collect());
                }
            }
        }
    }
}
