//! Commits a command from any node, through whichever node leads.

use super::shared::NodeShared;
use std::time::Duration;
use twinsite_cluster_tasks::PeerRpc;
use twinsite_consensus::{LogIndex, TokioRuntime};
use twinsite_model::{Command, NodeId, Proposal, Revision};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

fn leader(shared: &NodeShared) -> Option<NodeId> {
    shared.node.raft.status().borrow().leader
}

/// Retries a command until this node has applied it, or the state has rejected it. The command may
/// be committed twice, so it must be idempotent or name the revision that it expects.
pub(super) async fn commit(shared: &NodeShared, command: Command) -> Result<Revision, String> {
    let revision = loop {
        match propose_once(shared, &command).await {
            Some(outcome) => break outcome?,
            None => tokio::time::sleep(RETRY_DELAY).await,
        }
    };

    let raft = &shared.node.raft;
    let index = LogIndex(revision.0);
    while raft.wait_applied(index, ATTEMPT_TIMEOUT).await.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(revision)
}

/// Returns the revision, or the state's refusal; `None` if no leader has given an outcome.
async fn propose_once(shared: &NodeShared, command: &Command) -> Option<Result<Revision, String>> {
    let node = &shared.node;
    let at = node.controller_task.proposal_time::<TokioRuntime>().await;
    let proposal = Proposal::by_controller(at, command.clone());

    let leader = leader(shared)?;
    if leader != node.me {
        return node
            .peers
            .propose_command(leader, &proposal, ATTEMPT_TIMEOUT)
            .await
            .ok();
    }

    let proposed = tokio::time::timeout(ATTEMPT_TIMEOUT, node.raft.propose(&proposal)).await;
    let Ok(Ok(applied)) = proposed else {
        return None;
    };
    Some(match applied.result {
        Ok(_) => Ok(applied.revision),
        Err(refusal) => Err(refusal.to_string()),
    })
}

/// Waits until this node has applied all commands that were committed before the call. An excluded
/// node keeps waiting.
pub(super) async fn catch_up(shared: &NodeShared) {
    loop {
        let index = match leader(shared) {
            Some(leader) if leader == shared.node.me => shared.node.raft.read_index().await.ok(),
            Some(leader) => shared
                .node
                .peers
                .read_index(leader, ATTEMPT_TIMEOUT)
                .await
                .ok(),
            None => None,
        };
        if let Some(index) = index
            && shared
                .node
                .raft
                .wait_applied(index, ATTEMPT_TIMEOUT)
                .await
                .is_ok()
            && !shared.credentials.is_excluded()
        {
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
