//! The files in the data directory that carry the timing measurements across a restart. All calls
//! block.
//!
//! The measurements only feed advice. So a failure is logged, and never stops the node.

use std::path::Path;
use std::{fs, io};
use twinsite_atomic_file::Draft;
use twinsite_cluster_tasks::Week;

const WEEK: &str = "timing.json";
/// An empty file. A killed node cannot record its stall, so the guardian leaves this note.
const KILL_NOTE: &str = "killed";

/// Returns the stored record; `None` if there is no usable one.
pub(crate) fn read(data: &Path) -> Option<Week> {
    let path = data.join(WEEK);
    match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(week) => Some(week),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "timing measurements start anew");
            None
        }
    }
}

pub(crate) fn write(data: &Path, week: &Week) {
    let path = data.join(WEEK);
    let write = || Draft::new(&path, serde_json::to_vec(week)?, 0o600)?.publish_durably();
    if let Err(error) = write() {
        tracing::warn!(path = %path.display(), %error, "cannot store the timing measurements");
    }
}

pub(crate) fn note_kill(data: &Path) {
    if let Err(error) = fs::write(data.join(KILL_NOTE), "") {
        tracing::warn!(%error, "cannot note the kill for the timing measurements");
    }
}

/// Removes the guardian's note, and returns whether there was one.
pub(crate) fn take_kill_note(data: &Path) -> bool {
    fs::remove_file(data.join(KILL_NOTE)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use twinsite_model::Profile;

    #[test]
    fn a_record_survives_and_a_damaged_file_is_ignored() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(read(data.path()), None);

        let mut week = Week::default();
        week.advance(Duration::from_hours(30), true);
        week.record_stall(Duration::from_secs(1));
        week.note_owner_delay(Duration::from_secs(1), Profile::Region);
        write(data.path(), &week);
        assert_eq!(read(data.path()), Some(week));

        fs::write(data.path().join(WEEK), "{\"days\": [").unwrap();
        assert_eq!(read(data.path()), None);
    }
}
