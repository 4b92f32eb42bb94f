//! Assigns this process its incarnation.

use std::io;
use std::path::Path;
use twinsite_model::Incarnation;
use twinsite_node_config::checksum_file::{self, ChecksumFileError};

/// File that counts the incarnations of a data directory.
const FILE: &str = "lives";

/// Starts a new incarnation, and persists the counter before the value is used. If `used` is set,
/// the directory is not new and the counter must exist; otherwise this incarnation could be
/// mistaken for an earlier one.
pub(super) fn begin(data: &Path, used: bool) -> Result<Incarnation, ChecksumFileError> {
    let before: u32 = match checksum_file::read(data, FILE)? {
        Some(text) => text.parse().map_err(|_| {
            ChecksumFileError::Damaged(format!("{FILE}: the file contains no number"))
        })?,
        None if used => return Err(ChecksumFileError::Damaged(format!("{FILE} is missing"))),
        None => 0,
    };
    let count = before
        .checked_add(1)
        .ok_or_else(|| io::Error::other("too many incarnations"))?;
    checksum_file::write(data, FILE, &count.to_string())?;
    let random = getrandom::u32().map_err(io::Error::other)?;
    Ok(Incarnation(u64::from(count) << 32 | u64::from(random)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnations_increase_and_a_damaged_counter_fails() {
        let folder = tempfile::tempdir().unwrap();
        let first = begin(folder.path(), false).unwrap();
        let second = begin(folder.path(), true).unwrap();
        assert!(second > first);

        let path = folder.path().join(FILE);
        let whole = std::fs::read_to_string(&path).unwrap();
        for damaged in [whole.replacen('2', "1", 1), "2\n".to_owned(), String::new()] {
            std::fs::write(&path, damaged).unwrap();
            assert!(matches!(
                begin(folder.path(), true),
                Err(ChecksumFileError::Damaged(_))
            ));
        }

        std::fs::remove_file(&path).unwrap();
        assert!(matches!(
            begin(folder.path(), true),
            Err(ChecksumFileError::Damaged(_))
        ));
    }
}
