//! Completes a forced recovery.

use super::{MembershipReconciler, ReconcileError};
use crate::leader::recovery::pending_recovery;
use crate::runtime::NodeRuntime;
use twinsite_controller::{OperatorAction, OperatorRequest};
use twinsite_model::{Command, MoveKind, MoveRequest, MoveTarget};

impl<M: NodeRuntime> MembershipReconciler<M> {
    /// Raises the generation and retires the lost nodes. If an operator attested that they are powered off,
    /// their addresses move without waiting. Failed steps are retried in the next pass.
    pub(super) async fn finish_recovery(&self) -> Result<(), ReconcileError> {
        let note = self.bootstrap_input.recovery.as_ref();
        let left = pending_recovery(note, self.raft.generation(), &self.raft.state());
        if let Some((generation, statement)) = left.generation {
            self.propose(Command::RaiseGeneration { generation, statement: statement.clone() }).await?;
            tracing::warn!(%generation, %statement, "forced recovery completed");
        }
        let left = pending_recovery(note, self.raft.generation(), &self.raft.state());
        for ip in left.moves {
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
                }),
            };
            if let Ok(Err(refusal)) = self.controller_task.operator(request).await {
                tracing::warn!(%ip, %refusal, "forced move after recovery rejected");
            }
        }
        for node in left.retire {
            self.propose(Command::RetireNode { node }).await?;
        }
        Ok(())
    }
}
