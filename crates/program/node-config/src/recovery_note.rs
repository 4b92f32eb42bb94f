//! The file that a forced recovery leaves for the node's next start.
//!
//! The note is written before the disk is rewritten, so that every recovery has one. If the
//! recovery never happened, the note names a generation that the disk does not have, and is
//! ignored.

use crate::checksum_file::{self, ChecksumFileError};
use std::io;
use std::path::Path;
use twinsite_cluster_tasks::RecoveryNote;

const FILE: &str = "recovery.json";

/// Writes the note durably.
pub fn write(note: &RecoveryNote, data: &Path) -> io::Result<()> {
    checksum_file::write(data, FILE, &serde_json::to_string(note)?)
}

pub fn read(data: &Path) -> Result<Option<RecoveryNote>, ChecksumFileError> {
    let Some(json) = checksum_file::read(data, FILE)? else {
        return Ok(None);
    };
    let note = serde_json::from_str(&json);
    note.map(Some)
        .map_err(|error| ChecksumFileError::Damaged(format!("{FILE}: {error}")))
}

#[cfg(test)]
mod tests {
    use crate::recovery_note::*;
    use twinsite_cluster_tasks::LostNode;
    use twinsite_model::{Generation, NodeId};

    fn note(generation: u64) -> RecoveryNote {
        let lost = vec![LostNode {
            id: NodeId(2),
            name: "two".to_owned(),
        }];
        RecoveryNote {
            generation: Generation(generation),
            lost,
            attested: true,
        }
    }

    #[test]
    fn a_damaged_note_differs_from_a_missing_one() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read(folder.path()).unwrap(), None);
        write(&note(2), folder.path()).unwrap();
        assert_eq!(read(folder.path()).unwrap(), Some(note(2)));

        let path = folder.path().join(FILE);
        let other = std::fs::read_to_string(&path)
            .unwrap()
            .replace("true", "null");
        std::fs::write(&path, other).unwrap();
        assert!(matches!(
            read(folder.path()),
            Err(ChecksumFileError::Damaged(_))
        ));
    }
}
