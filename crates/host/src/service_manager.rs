//! What systemd, or another service manager that speaks its protocol (`sd_notify`), is told about this process: that it is
//! ready, that it lives, that it ends. Where nobody asked to be told, nothing is said.

use sd_notify::NotifyState;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// Signs of life within the time that the service manager waits for one: two may be late.
const SIGNS_IN_PATIENCE: u32 = 4;

/// This process does its work from now on. `doing` is what `systemctl status` shows.
pub fn ready(doing: &str) {
    tell(&[NotifyState::Ready, NotifyState::Status(doing)]);
}

/// Changes what `systemctl status` shows.
pub fn status(text: &str) {
    tell(&[NotifyState::Status(text)]);
}

/// This process is ending, and takes its time.
pub fn ending() {
    tell(&[NotifyState::Stopping, NotifyState::Status("ending")]);
}

/// Shows life for as long as the runtime that this is a task of comes to its turn, which is what is worth knowing: a process
/// whose runtime stands still answers nobody. To be run in a task; it ends at once if nobody waits for signs.
pub async fn show_life() {
    let Some(patience) = sd_notify::watchdog_enabled().filter(|patience| !patience.is_zero()) else { return };
    let every = (patience / SIGNS_IN_PATIENCE).max(Duration::from_millis(1));
    loop {
        tell(&[NotifyState::Watchdog]);
        tokio::time::sleep(every).await;
    }
}

/// A service manager that cannot be told is no reason to end; it will say so itself.
fn tell(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "the service manager cannot be told how this process is");
    }
}

/// Where the service manager has put the credentials of this process (`LoadCredential=` in its unit).
pub fn credentials() -> Option<PathBuf> {
    std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from)
}

/// The name under which `LoadCredential=DIR:/etc/twinsite/DIR` passes on the file `DIR/FILE`: `DIR_FILE`. None for a path
/// that leads elsewhere.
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
    fn credentials_are_named_as_systemd_names_those_of_a_folder() {
        assert_eq!(
            credential_name(Path::new("credentials/node.key")).as_deref(),
            Some("credentials_node.key")
        );
        assert_eq!(credential_name(Path::new("node.key")).as_deref(), Some("node.key"));
        assert_eq!(credential_name(Path::new("/etc/twinsite/node.key")), None);
        assert_eq!(credential_name(Path::new("../node.key")), None);
    }
}
