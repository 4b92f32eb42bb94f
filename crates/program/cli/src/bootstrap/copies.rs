//! Keeps a copy of each file that a command replaces and that a person may have edited.

use super::error::ClusterFolderError;
use super::folder::{ClusterFolder, PLAIN, read, write};
use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// File with the checksum of each generated file, by which a command recognises an edit.
pub(super) const CHECKSUMS: &str = "checksums";

/// Copies a file to `NAME.previous`, unless it is missing or has this text. Returns the path of the
/// copy. An earlier copy gets a number, so that no copy is ever lost.
pub(crate) fn keep_copy(path: &Path, new: &str) -> io::Result<Option<PathBuf>> {
    match fs::read(path) {
        Ok(present) if present != new.as_bytes() => {}
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => return Ok(None),
    }

    let copy = path.with_added_extension("previous");
    let mut numbered = (1..u32::MAX).map(|number| copy.with_added_extension(number.to_string()));
    if copy.exists()
        && let Some(free) = numbered.find(|path| !path.exists())
    {
        fs::rename(&copy, free)?;
    }
    fs::copy(path, &copy)?;
    fs::File::open(&copy)?.sync_all()?;
    Ok(Some(copy))
}

impl ClusterFolder {
    /// Writes a file, and keeps a different one as a copy. Returns the path of that copy.
    pub(super) fn replace(path: &Path, text: &str) -> Result<Option<PathBuf>, ClusterFolderError> {
        let copy = keep_copy(path, text).map_err(ClusterFolderError::at(path))?;
        if copy.is_some() || !path.exists() {
            write(path, text, PLAIN)?;
        }
        Ok(copy)
    }

    /// Writes a generated file. Keeps a copy of the present one, unless a command wrote exactly
    /// that.
    pub(super) fn write_generated(
        &self,
        path: &Path,
        text: &str,
    ) -> Result<(), ClusterFolderError> {
        match read(path) {
            Ok(present) if present == text => {}
            Ok(_) if self.is_unedited(path) => write(path, text, PLAIN)?,
            _ => {
                if let Some(copy) = Self::replace(path, text)? {
                    self.warn(&format!(
                        "{} is generated again; its former text is in {}",
                        path.display(),
                        copy.display()
                    ));
                }
            }
        }

        self.record_checksum(path)
    }

    /// Whether a file still has the text that was recorded last.
    pub(super) fn is_unedited(&self, path: &Path) -> bool {
        let known = read(&self.root.join(CHECKSUMS)).unwrap_or_default();
        self.checksum_line(path)
            .is_ok_and(|present| known.lines().any(|line| line == present))
    }

    /// Records that a command may replace the present text of a file without a copy.
    pub(super) fn record_checksum(&self, path: &Path) -> Result<(), ClusterFolderError> {
        if self.is_unedited(path) {
            return Ok(());
        }

        let list = self.root.join(CHECKSUMS);
        let known = read(&list).unwrap_or_default();
        let own = self.checksum_line(path)?;
        let name = own.split('\t').nth(1);
        let mut lines: Vec<_> = known.lines().collect();
        lines.retain(|line| line.split('\t').nth(1) != name);
        lines.push(&own);
        write(&list, &(lines.join("\n") + "\n"), PLAIN)
    }

    fn checksum_line(&self, path: &Path) -> Result<String, ClusterFolderError> {
        let content = fs::read(path).map_err(ClusterFolderError::at(path))?;
        let checksum = BASE64_STANDARD.encode(digest(&SHA256, &content));
        let name = path.strip_prefix(&self.root).unwrap_or(path);
        Ok(format!("{checksum}\t{}", name.display()))
    }
}
