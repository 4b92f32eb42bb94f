//! This node's own removal, and the exclusions for the host's processes that have no state: the
//! guardian, the Redis endpoint and the former processes of reloads.

use super::shared::NodeShared;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use twinsite_atomic_file::Draft;
use twinsite_cluster_tasks::{NodeRuntime, record_task_progress};
use twinsite_consensus::TokioRuntime;
use twinsite_membership::MembershipCheck;
use twinsite_node_config::exclusions_file;

/// File in the data directory.
const FILE: &str = "agreed-exclusions.toml";
/// Interval at which the other processes check the file.
const READ_INTERVAL: Duration = Duration::from_millis(250);
/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The reason why a removed node is not ready, with the remedy.
pub(super) const REMOVED: &str = "removed from the cluster: stop this node \
    (`systemctl disable --now twinsite-node twinsite-guardian`); \
    `twinsite members replace` gives the machine a new id";

/// Whether this node was removed, according to its own state or to a peer. Only a peer knows if
/// this node was down at the time.
pub(super) fn is_removed(shared: &NodeShared) -> bool {
    shared.node.raft.is_retired(shared.node.me) || shared.node.peers.is_removed()
}

/// Keeps the file equal to the node's exclusions. Never returns.
pub(super) async fn keep_stored(data: PathBuf, check: MembershipCheck) {
    let mut changes = check.subscribe();
    loop {
        let text = exclusions_file::to_text(&changes.borrow_and_update());
        let path = data.join(FILE);

        // No sync is needed, because each start writes the file again.
        let store = spawn_blocking(move || Draft::new(&path, text, 0o644)?.publish());
        if let Ok(Err(error)) = store.await {
            tracing::warn!(%error, "the exclusions could not be stored");
            sleep(RETRY_PAUSE).await;
        } else {
            record_task_progress();
            drop(changes.changed().await);
        }
    }
}

/// Adds the exclusions that this host's node stores to another process's check. Never returns.
pub(crate) async fn follow_stored(data: PathBuf, check: MembershipCheck) {
    let mut read_at = None;
    loop {
        let path = data.join(FILE);
        let read = spawn_blocking(move || {
            let modified = path
                .metadata()
                .and_then(|file| Ok((file.modified()?, file.len())))
                .ok();
            if modified == read_at {
                return None;
            }
            Some((modified, exclusions_file::read(&path).ok()?))
        });
        if let Ok(Some((modified, exclusions))) = read.await {
            check.exclude(&exclusions);
            read_at = modified;
        }
        TokioRuntime::next_round(READ_INTERVAL).await;
    }
}
