//! Completes a forced recovery or a restore.
//!
//! Both restart a cluster that has lost its quorum, in a new generation. New tokens therefore
//! outrank all earlier ones.

use super::{MembershipReconciler, ReconcileError};
use crate::leader::recovery::long_lease_commands;
use crate::leader::recovery::pending_recovery;
use crate::runtime::NodeRuntime;
use twinsite_controller::{OperatorAction, OperatorRequest};
use twinsite_model::certificates::WITHDRAWN_MAX;
use twinsite_model::{Command, FloatingIpName, MoveKind, MoveRequest, MoveTarget};

impl<M: NodeRuntime> MembershipReconciler<M> {
    /// Raises the generation and retires the lost nodes. If an operator attested that they are
    /// powered off, their addresses move without waiting. Failed steps are retried in the next
    /// pass.
    pub(super) async fn finish_recovery(&self) -> Result<(), ReconcileError> {
        let note = self.bootstrap_input.recovery.as_ref();
        let pending = pending_recovery(note, self.raft.generation(), &self.raft.state());
        if let Some((generation, statement)) = pending.generation {
            // The controller decides nothing before the raise, so these come first.
            let note = note.filter(|note| note.generation == generation);
            for command in long_lease_commands(note, self.me, &self.raft.state()) {
                self.propose(command).await?;
            }

            self.propose(Command::RaiseGeneration {
                generation,
                statement: statement.clone(),
            })
            .await?;
            tracing::warn!(%generation, %statement, "forced recovery completed");
        }

        // The proposal above may have changed the state, so the remaining steps are derived again.
        let pending = pending_recovery(note, self.raft.generation(), &self.raft.state());
        for ip in pending.moves {
            self.force_move(ip).await;
        }

        for node in pending.retire {
            self.propose(Command::RetireLostNode { node }).await?;
        }
        Ok(())
    }

    /// Asks the controller to move an address whose owner an operator has attested to be powered
    /// off. Such a move does not wait for the end of the owner's lease.
    async fn force_move(&self, ip: FloatingIpName) {
        let request = OperatorRequest {
            by: "recovery".to_owned(),
            request: None,
            expected_revision: None,
            preconditions: Vec::new(),
            action: OperatorAction::Move(MoveRequest {
                ip: ip.clone(),
                kind: MoveKind::Forced { attested: true },
                to: MoveTarget::Best,
                overrides: Vec::new(),
                closes: false,
            }),
        };
        if let Ok(Err(refusal)) = self.controller_task.operator(request).await {
            tracing::warn!(%ip, %refusal, "forced move after recovery rejected");
        }
    }

    /// Commits the exclusions that this node has from a backup, so that later members learn of
    /// them.
    pub(super) async fn record_exclusions(&self) -> Result<(), ReconcileError> {
        // The membership check rejects connections with excluded peers. Its list belongs to this
        // process, and may have entries that the replicated state lacks.
        let local_exclusions = self.raft.membership_check().exclusions();
        let state = self.raft.state();
        for node in local_exclusions
            .removed
            .keys()
            .copied()
            .filter(|node| !state.retired_nodes.contains(node))
        {
            self.propose(Command::RetireLostNode { node }).await?;
        }

        // The withdrawals follow the raise, and must not keep the membership from following the
        // specification until then.
        if state.awaits_raise() {
            return Ok(());
        }

        // The state rejects withdrawals beyond its limit, and that error would block the leader's
        // other duties.
        let free_entries = WITHDRAWN_MAX.saturating_sub(state.withdrawn_certificates.len());
        let missing = local_exclusions
            .withdrawn
            .iter()
            .filter(|(serial, _)| !state.withdrawn_certificates.contains_key(serial));

        for (serial, withdrawal) in missing.take(free_entries) {
            let command = Command::WithdrawCertificate {
                serial: serial.clone(),
                reason: withdrawal.reason.clone(),
            };
            // The log entry names the withdrawal's original author instead of this node.
            self.propose_as(withdrawal.by.clone(), command).await?;
        }

        Ok(())
    }
}
