//! Small files that are replaced atomically and durably. A checksum detects corruption such as a
//! flipped bit.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use twinsite_atomic_file::Draft;

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ChecksumFileError {
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is corrupt.
    #[error("{0}")]
    Damaged(String),
}

/// Replaces a file of a directory, durably. The content is one line.
pub fn write(directory: &Path, name: &str, content: &str) -> io::Result<()> {
    let path = directory.join(name);
    let draft = Draft::new(&path, format!("{content}\n{}\n", checksum(content)), 0o644)?;
    give_to_owner_of(directory, draft.as_file())?;
    draft.publish_durably()
}

/// Gives a file that root wrote to the directory's owner, so that the service can read it.
fn give_to_owner_of(directory: &Path, file: &fs::File) -> io::Result<()> {
    let wanted = fs::metadata(directory)?;
    let has = file.metadata()?;
    if has.uid() == 0 && wanted.uid() != 0 {
        fchown(file, Some(wanted.uid()), Some(wanted.gid()))?;
    }
    Ok(())
}

/// Returns the file's content; `None` if the file does not exist.
pub fn read(directory: &Path, name: &str) -> Result<Option<String>, ChecksumFileError> {
    let bytes = match twinsite_diagnostics::read_bytes(
        &directory.join(name),
        crate::config::FILE_BYTES_MAX,
    ) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };

    let damaged = |what: &str| ChecksumFileError::Damaged(format!("{name}: {what}"));
    let text = String::from_utf8(bytes).map_err(|_| damaged("the file is not valid UTF-8"))?;
    let parts = text
        .strip_suffix('\n')
        .and_then(|text| text.split_once('\n'));
    let (content, sum) = parts.ok_or_else(|| damaged("its checksum is missing"))?;
    if sum != checksum(content) {
        return Err(damaged("its checksum does not match"));
    }
    Ok(Some(content.to_owned()))
}

fn checksum(content: &str) -> String {
    format!("crc32c {:08x}", crc32c::crc32c(content.as_bytes()))
}

#[cfg(test)]
mod tests {
    use crate::checksum_file::*;

    #[test]
    #[ignore = "needs root"]
    fn a_file_gets_the_owner_of_its_directory() {
        let folder = tempfile::tempdir().unwrap();
        if std::os::unix::fs::chown(folder.path(), Some(65_534), Some(65_534)).is_err() {
            return twinsite_test_support::skip("only root can give a directory to another user");
        }
        write(folder.path(), "count", "1").unwrap();
        let owner = fs::metadata(folder.path().join("count")).unwrap().uid();
        assert_eq!(owner, 65_534);
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        assert!(read(folder.path(), "count").unwrap().is_none());
        write(folder.path(), "count", "1234").unwrap();
        assert_eq!(
            read(folder.path(), "count").unwrap().as_deref(),
            Some("1234")
        );

        let path = folder.path().join("count");
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            for bit in 0..8 {
                let mut flipped = whole.clone();
                flipped[at] ^= 1 << bit;
                fs::write(&path, flipped).unwrap();
                assert!(
                    matches!(
                        read(folder.path(), "count"),
                        Err(ChecksumFileError::Damaged(_))
                    ),
                    "{at}.{bit}"
                );
            }

            fs::write(&path, &whole[..at]).unwrap();
            assert!(
                matches!(
                    read(folder.path(), "count"),
                    Err(ChecksumFileError::Damaged(_))
                ),
                "cut at {at}"
            );
        }
    }
}
