//! Removes a member or withdraws its certificate. The controller checks that the rest keeps a
//! quorum. A removal is done when the node has left the Raft membership.

use super::NodeBackend;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use twinsite_api::{ApiBackend, ApiError, ErrorReason, Mutation};
use twinsite_controller::OperatorAction;
use twinsite_model::{CertificateSerial, NodeId, Revision};

/// Maximum time for one response. A client waits 1.5 s for a node, then it tries the next one.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_200);
/// Maximum share of that time in which an earlier membership change may end.
const EARLIER_CHANGE_TIMEOUT: Duration = Duration::from_millis(700);

impl NodeBackend {
    /// Removes a member. Returns whether it has already left the Raft membership; the caller may
    /// repeat the call to find out later.
    pub(super) async fn remove_member(
        &self,
        caller: &str,
        mutation: Mutation,
        node: NodeId,
    ) -> Result<(Revision, bool), ApiError> {
        self.require_leader()?;
        let began = Instant::now();
        let dry_run = mutation.dry_run;
        let state = self.shared.node.raft.state();
        let revision = if state.retired_nodes.contains(&node) {
            state.revision
        } else {
            self.wait_for_earlier_change(began + EARLIER_CHANGE_TIMEOUT)
                .await?;
            let is_own = node == self.shared.node.me;
            self.exclude(caller, mutation, OperatorAction::RemoveNode(node), is_own)
                .await?
        };

        let has_left = !dry_run && self.is_gone(node, began + ANSWER_TIMEOUT).await;
        Ok((revision, has_left))
    }

    /// Withdraws a certificate. A voter that uses it still counts for the size of the quorum, but
    /// has no vote.
    pub(super) async fn withdraw(
        &self,
        caller: &str,
        mutation: Mutation,
        serial: CertificateSerial,
        reason: String,
    ) -> Result<Revision, ApiError> {
        self.require_leader()?;
        let is_own = self
            .shared
            .credentials
            .view()
            .is_some_and(|own| own.serial == serial);
        let action = OperatorAction::WithdrawCertificate {
            serial,
            reason,
            is_used_by_leader: is_own,
        };
        self.exclude(caller, mutation, action, is_own).await
    }

    /// Passes a removal or a withdrawal to the controller. A leader that may exclude itself first
    /// hands over.
    async fn exclude(
        &self,
        caller: &str,
        mutation: Mutation,
        action: OperatorAction,
        is_own: bool,
    ) -> Result<Revision, ApiError> {
        if is_own && !mutation.dry_run {
            // An action that would be refused must not cost a change of leader.
            let dry_run = Mutation {
                dry_run: true,
                ..mutation.clone()
            };
            self.change(caller, dry_run, action.clone()).await?;
            self.leave_to_next_leader().await?;
        }
        self.change(caller, mutation, action).await
    }

    /// Fails once another node leads. That node then excludes this one, so that no election is
    /// needed.
    async fn leave_to_next_leader(&self) -> Result<(), ApiError> {
        twinsite_cluster_tasks::transfer_leadership(
            self.shared.node.me,
            &self.shared.node.raft,
            &self.shared.node.controller_task,
        )
        .await;
        self.require_leader()
    }

    /// Waits until the voters are those of the specification, because the quorum guard counts them.
    async fn wait_for_earlier_change(&self, until: Instant) -> Result<(), ApiError> {
        let raft = &self.shared.node.raft;
        let mut status = raft.status();
        let ended = status.wait_for(|status| {
            let state = raft.state();
            let is_leaving = status
                .voters()
                .any(|voter| state.retired_nodes.contains(&voter));
            !status.is_changing && !is_leaving
        });

        if matches!(timeout_at(until, ended).await, Ok(Ok(_))) {
            return Ok(());
        }
        self.require_leader()?;
        Err(ApiError::new(
            ErrorReason::Busy,
            "an earlier membership change is not done yet; try again in a moment",
        ))
    }

    /// Waits up to `until` for a node to leave the Raft membership. Returns whether it has.
    async fn is_gone(&self, node: NodeId, until: Instant) -> bool {
        let mut status = self.shared.node.raft.status();
        let gone =
            status.wait_for(|status| !status.is_changing && !status.members.contains_key(&node));
        matches!(timeout_at(until, gone).await, Ok(Ok(_)))
    }

    /// Returns the lowest node id above all that were ever used.
    pub(super) fn unused_node_id(&self) -> NodeId {
        let state = self.shared.node.raft.state();
        let status = self.shared.node.raft.status();
        let status = status.borrow();
        let members = status.members.keys().copied();
        let named = state
            .spec
            .iter()
            .flat_map(|spec| &spec.nodes)
            .map(|node| node.id);

        let exclusions = self.shared.node.raft.membership_check().exclusions();
        let used = state
            .retired_nodes
            .iter()
            .chain(exclusions.removed.keys())
            .copied()
            .chain(named)
            .chain(members);
        NodeId(used.map(|node| node.0).max().unwrap_or(0) + 1)
    }
}
