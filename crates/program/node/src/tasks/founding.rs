//! The start of a founder, and the alarm about peers with another history. The rules are in the
//! consensus.

use super::Raft;
use super::shared::NodeShared;
use crate::error::NodeError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{record_task_progress, rounds};
use twinsite_consensus::{MembershipError, PeerConflict};
use twinsite_controller::FaultKind;
use twinsite_model::{ClusterSpec, NodeId};
use twinsite_node_config::config::HostConfig;

/// Interval between two checks for conflicts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Waits briefly for the founding. A founder whose peers start later is ready without it.
pub(super) async fn wait_for_founding(loaded: &HostConfig, raft: &Raft) -> Result<(), NodeError> {
    let mut status = raft.status();
    if !loaded.me.kind.votes() && status.borrow().members.is_empty() {
        return Err(NodeError::Usage(format!(
            "bootstrap: {}",
            MembershipError::NotAmongMembers
        )));
    }
    let founded = status.wait_for(|status| !status.members.is_empty() || status.stopped.is_some());
    drop(tokio::time::timeout(2 * loaded.spec.timing().election_max, founded).await);
    Ok(())
}

/// Reports the members that this node rejects. Never returns. Only the leader does, so that there
/// is one alarm.
pub(super) async fn report_conflicts(shared: Arc<NodeShared>) {
    let mut ticks = rounds(CHECK_INTERVAL);
    loop {
        record_task_progress();
        ticks.tick().await;
        let state = shared.node.raft.state();
        let leads = shared.node.raft.status().borrow().is_leader;
        let why = if leads && let Some(spec) = &state.spec {
            describe(spec, &shared.node.raft.peer_conflicts())
        } else {
            None
        };
        shared.node.faults.set(FaultKind::History, why);
    }
}

/// Returns one line with the cause and the remedy. A removed node needs none.
fn describe(spec: &ClusterSpec, conflicts: &BTreeMap<NodeId, PeerConflict>) -> Option<String> {
    let each = conflicts.iter().filter_map(|(node, conflict)| {
        let name = &spec.node(*node)?.name;
        Some(match conflict {
            PeerConflict::OtherHistory => format!(
                "{name} has another history, because the cluster was founded twice: it may be \
                 the only real one; to keep it, stop the other nodes and run `twinsite recover` \
                 on {name}; `twinsite members replace {name}` discards it"
            ),
            PeerConflict::OtherDisk => {
                format!(
                    "{name} has lost its disk: give it a new node id with `twinsite members \
                     replace {name}`"
                )
            }
        })
    });
    Some(each.collect::<Vec<_>>().join("; ")).filter(|line| !line.is_empty())
}
