//! Leader duties outside the controller: the initial specification, the generation after a forced
//! recovery, the exclusions after a restore, and the Raft membership.

mod membership;
mod recovery;

use super::controller_task::ControllerHandle;
use super::recovery::RecoveryNote;
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::{
    Consensus, ProposeError, RaftStatus, ReadError, StateSubscription, SubscriptionEnd, WaitError,
};
use twinsite_model::node_as_author;
use twinsite_model::{ClusterSpec, Command, Event, NodeId, NodeName, Proposal, Refusal};

/// Interval between comparisons of the membership with the specification.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the first comparison after an election.
const DELAY_AFTER_ELECTION: Duration = Duration::from_millis(10);

/// Input for the first start of a cluster, or of the survivor of a forced recovery.
pub struct BootstrapInput {
    /// The initial specification of the cluster.
    pub spec: ClusterSpec,
    /// The record of a forced recovery, if there was one.
    pub recovery: Option<RecoveryNote>,
}

/// Why a round of the reconciliation ended early.
#[derive(Debug, thiserror::Error)]
enum ReconcileError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Wait(#[from] WaitError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// Task that bootstraps the cluster and reconciles the membership while this node is the leader.
pub struct MembershipReconciler<M: NodeRuntime> {
    pub me: NodeId,
    pub name: NodeName,
    pub raft: Consensus<M>,
    pub controller_task: ControllerHandle,
    /// Initial specification and recovery record.
    pub bootstrap_input: BootstrapInput,
}

impl<M: NodeRuntime> MembershipReconciler<M> {
    /// Reconciles until cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let mut warned_nodes = BTreeSet::new();
        let mut status = self.raft.status();
        let (_, mut changes) = self.raft.subscribe();
        loop {
            let leads = status.borrow_and_update().is_leader;
            if leads && let Err(why) = self.reconcile(&mut warned_nodes).await {
                tracing::debug!(%why, "cluster reconciliation failed; retrying");
            } else {
                record_task_progress();
            }

            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = leadership_changes(&mut status, leads) => M::sleep(DELAY_AFTER_ELECTION).await,
                () = self.members_change(&mut changes) => {}
                () = M::sleep(if leads { COMPARE_INTERVAL } else { Duration::from_mins(1) }) => {}
            }
        }
    }

    /// Waits until the nodes in the specification change, because a caller that removes a node
    /// waits for the Raft membership to follow.
    async fn members_change(&self, changes: &mut StateSubscription) {
        loop {
            match changes.next().await {
                Ok(change) if change.events.iter().any(affects_membership) => return,
                Ok(_) => {}
                Err(SubscriptionEnd::Lagged(_)) => {
                    *changes = self.raft.subscribe().1;
                    return;
                }
                Err(SubscriptionEnd::Closed) => std::future::pending::<()>().await,
            }
        }
    }

    async fn reconcile(&self, warned_nodes: &mut BTreeSet<NodeId>) -> Result<(), ReconcileError> {
        // A new leader first applies all committed entries.
        let index = self.raft.read_index().await?;
        self.raft.wait_applied(index, COMPARE_INTERVAL).await?;
        let state = self.raft.state();
        if state.spec.is_none() {
            let format = self.raft.format_max();
            self.propose(Command::RaiseFormat { format }).await?;
            self.propose(Command::ApplySpec {
                spec: Arc::new(self.bootstrap_input.spec.clone()),
            })
            .await?;
            return Ok(());
        }

        self.finish_recovery().await?;
        self.record_exclusions().await?;
        let state = self.raft.state();
        if let Some(spec) = &state.spec {
            let status = self.raft.status().borrow().clone();
            self.compare_members(spec, &status, warned_nodes).await;
        }
        Ok(())
    }

    async fn propose(&self, command: Command) -> Result<(), ReconcileError> {
        self.propose_as(node_as_author(&self.name), command).await
    }

    async fn propose_as(&self, by: String, command: Command) -> Result<(), ReconcileError> {
        let proposal = Proposal {
            at: self.controller_task.proposal_time::<M>().await,
            by,
            request: None,
            expected_revision: None,
            preconditions: Vec::new(),
            command,
        };
        let applied = self.raft.propose(&proposal).await?;
        Ok(applied.result.map(drop)?)
    }
}

/// Whether an event may require a membership change.
fn affects_membership(event: &Event) -> bool {
    matches!(
        event,
        Event::SpecApplied { .. } | Event::NodePut(_) | Event::NodeRetired(_)
    )
}

async fn leadership_changes(status: &mut watch::Receiver<RaftStatus>, leads: bool) {
    if status
        .wait_for(|status| status.is_leader != leads)
        .await
        .is_err()
    {
        std::future::pending::<()>().await; // Raft has stopped, and this task will be cancelled.
    }
}
