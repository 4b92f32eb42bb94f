//! The leader rotates the key of TLS session tickets in time. The secret is replicated, so that
//! every node can read the tickets of all others.

use crate::tasks::shared::{Context, NodeShared};
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{record_task_progress, rounds};
use twinsite_consensus::TokioRuntime;
use twinsite_model::state::ticket_keys;
use twinsite_model::{Command, Effect, Proposal, State, TicketSecret, WallTime};

/// Interval for checking whether a rotation is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Rotates the key whenever it is due. Never returns.
pub(in crate::tasks) async fn rotate(shared: Arc<NodeShared>) {
    let Context {
        raft,
        controller_task,
        ..
    } = &*shared.node;

    let credentials = &shared.credentials;
    let mut ticks = rounds(CHECK_INTERVAL);

    loop {
        record_task_progress();
        ticks.tick().await;
        if !raft.status().borrow().is_leader {
            continue;
        }

        let now = controller_task.proposal_time::<TokioRuntime>().await;
        if !is_due(&raft.state(), now) {
            continue;
        }

        // An excluded node must not learn the new secret. A removed one gets the log until it has
        // left the membership.
        let is_leaving = raft
            .status()
            .borrow()
            .members
            .keys()
            .any(|node| raft.is_retired(*node));
        if is_leaving || credentials.is_excluded() {
            continue;
        }

        let mut secret = [0; 32];
        if let Err(error) = getrandom::fill(&mut secret) {
            tracing::warn!(%error, "session ticket key could not be generated");
            continue;
        }

        let command = Command::RotateTicketKey {
            secret: TicketSecret::new(secret),
        };
        match raft
            .propose(&Proposal::by_controller(now, command))
            .await
            .map(|applied| applied.result)
        {
            Ok(Ok(Effect::Done)) => tracing::info!("session ticket key rotated"),
            Ok(Ok(_)) => tracing::debug!("session ticket key needed no rotation"),
            Ok(Err(refusal)) => {
                tracing::warn!(%refusal, "session ticket key rotation was rejected");
            }
            Err(error) => {
                tracing::debug!(%error, "session ticket key rotation failed; retrying");
            }
        }
    }
}

fn is_due(state: &State, now: WallTime) -> bool {
    let speaks_tls = state.spec.as_ref().is_some_and(|spec| spec.speaks_tls());
    // Use the later of both clocks, as the state machine will.
    speaks_tls && ticket_keys::is_due(&state.ticket_keys, now.max(state.wall))
}
