//! Notices an installed program that is older than the running one, as after an interrupted
//! rollback. The next start would use that program, so the cluster must keep its format.

use super::RECHECK_INTERVAL;
use crate::tasks::shared::NodeShared;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{sleep, timeout};
use twinsite_cluster_tasks::record_task_progress;
use twinsite_model::Format;

const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the path of the installed program, if it has replaced the file of the running one.
pub(in crate::tasks) fn replacement() -> Option<PathBuf> {
    // The kernel adds this suffix to the path of a replaced file.
    let running = std::env::current_exe().ok()?;
    let installed = running.to_str()?.strip_suffix(" (deleted)")?;
    Some(PathBuf::from(installed))
}

/// Keeps `older_installed_version` current. Never returns.
pub(in crate::tasks) async fn watch(shared: Arc<NodeShared>) {
    loop {
        sleep(RECHECK_INTERVAL).await;
        record_task_progress();

        let older = older_version().await;
        *shared.older_installed_version.lock() = older;
    }
}

/// Returns the version of the installed program, if that reads fewer formats than this one.
async fn older_version() -> Option<String> {
    let output = Command::new(replacement()?)
        .arg("--version")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = timeout(VERSION_TIMEOUT, output).await.ok()?.ok()?;

    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.split_whitespace().nth(1)?;
    (Format::of_version(version)? < Format::NEWEST).then(|| version.to_owned())
}
