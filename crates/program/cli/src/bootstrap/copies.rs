//! Keeps a copy of each file that a command replaces and that a person may have edited.

use super::error::ClusterFolderError;
use super::folder::{ClusterFolder, PLAIN, read, write};
use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// File with the checksum of each generated file, by which a command recognises an edit.
const CHECKSUMS: &str = "checksums";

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
        let list = self.root.join(CHECKSUMS);
        let name = format!(
            "\t{}",
            path.strip_prefix(&self.root).unwrap_or(path).display()
        );
        let line_of = |text: &str| BASE64_STANDARD.encode(digest(&SHA256, text.as_bytes())) + &name;
        let known = read(&list).unwrap_or_default();
        let is_known = |text: &str| known.lines().any(|line| line == line_of(text));
        match read(path) {
            Ok(present) if present == text => {}
            Ok(present) if is_known(&present) => write(path, text, PLAIN)?,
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

        if is_known(text) {
            return Ok(());
        }

        let others = known
            .lines()
            .filter(|line| !line.ends_with(&name))
            .map(|line| line.to_owned() + "\n");
        write(
            &list,
            &(others.collect::<String>() + &line_of(text) + "\n"),
            PLAIN,
        )
    }
}
