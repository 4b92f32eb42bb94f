//! Notifications to systemd, or another service manager that implements `sd_notify`: readiness,
//! watchdog pings and shutdown. They are no-ops without a service manager.

use sd_notify::NotifyState;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// Number of pings per watchdog timeout, so that two may be late.
const PINGS_PER_TIMEOUT: u32 = 4;

/// Reports readiness. `doing` is the status text for `systemctl status`.
pub fn ready(doing: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(doing)]);
}

/// Sets the status text for `systemctl status`.
pub fn status(text: &str) {
    notify(&[NotifyState::Status(text)]);
}

/// Reports that a shutdown has begun, which may take some time.
pub fn stopping() {
    notify(&[NotifyState::Stopping, NotifyState::Status("ending")]);
}

/// Makes another process of the service its main process.
pub fn pass_on(pid: u32) {
    notify(&[NotifyState::MainPid(pid)]);
}

/// Sends watchdog pings. Run it as a task: if the runtime blocks and cannot serve requests, the
/// pings stop too. Returns immediately if the watchdog is disabled.
pub async fn send_watchdog_pings() {
    let Some(timeout) = sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero()) else {
        return;
    };
    let every = (timeout / PINGS_PER_TIMEOUT).max(Duration::from_millis(1));
    loop {
        notify(&[NotifyState::Watchdog]);
        tokio::time::sleep(every).await;
    }
}

/// Sends a notification. A failure is only logged, because the service manager notices missing
/// notifications itself.
fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "service manager notification failed");
    }
}

/// Returns the directory with this process's credentials (`LoadCredential=` in its unit).
pub fn credentials() -> Option<PathBuf> {
    std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from)
}

/// Returns `DIR_FILE`, the name that `LoadCredential=DIR:/etc/twinsite/DIR` gives to the file
/// `DIR/FILE`. `None` for a path outside that directory tree.
pub fn credential_name(path: &Path) -> Option<String> {
    let parts = path.components().map(|part| match part {
        Component::Normal(part) => part.to_str(),
        _ => None,
    });
    Some(parts.collect::<Option<Vec<_>>>()?.join("_"))
}

#[cfg(test)]
mod tests {
    use crate::service_manager::*;

    #[test]
    fn credential_names_follow_systemd() {
        assert_eq!(
            credential_name(Path::new("credentials/node.key")).as_deref(),
            Some("credentials_node.key")
        );
        assert_eq!(
            credential_name(Path::new("node.key")).as_deref(),
            Some("node.key")
        );
        assert_eq!(credential_name(Path::new("/etc/twinsite/node.key")), None);
        assert_eq!(credential_name(Path::new("../node.key")), None);
    }
}
