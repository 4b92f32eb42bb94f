//! Stores when this node last knew of a quorum. After a power cut, only that shows how long the
//! cluster was down.

use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_cluster_tasks::{NodeRuntime, QuorumWatch, record_task_progress};
use twinsite_consensus::TokioRuntime;
use twinsite_model::WallTime;
use twinsite_node_config::checksum_file;

/// File in the data directory.
const FILE: &str = "last-activity";
/// Interval between two writes.
const INTERVAL: Duration = Duration::from_secs(4);

/// Tells `quorum` for how long this host has been inactive at least.
pub(super) fn load(data: &Path, quorum: &QuorumWatch) {
    if let Ok(Some(text)) = checksum_file::read(data, FILE)
        && let Ok(stored) = text.parse()
    {
        // The node may have been active until its next write was due.
        let active_until = WallTime(stored).plus(INTERVAL);
        quorum.set_inactive_before_start(TokioRuntime::wall_now().since(active_until));
    }
}

/// Keeps the file up to date. Never returns.
pub(super) async fn keep_stored(data: PathBuf, quorum: QuorumWatch) {
    let mut stored = None;
    loop {
        tokio::time::sleep(if stored.is_some() {
            INTERVAL
        } else {
            INTERVAL / 8
        })
        .await;
        let Some(active) = quorum.active_at().filter(|active| stored != Some(*active)) else {
            continue;
        };

        let data = data.clone();
        let at = TokioRuntime::wall_now().minus(TokioRuntime::boot_now().since(active));

        // The check of the disk reports a write that fails.
        let write = move || checksum_file::write(&data, FILE, &at.0.to_string());
        if let Ok(Ok(())) = tokio::task::spawn_blocking(write).await {
            record_task_progress();
        }
        stored = Some(active);
    }
}
