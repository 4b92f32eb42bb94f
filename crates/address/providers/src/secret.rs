//! Provider credentials, which are stored only in files.

use crate::budget::wall_time;
use std::fmt;
use std::path::{Path, PathBuf};
use tokio::io::AsyncReadExt;
use twinsite_model::WallTime;

/// Size limit of a secret, in bytes. Provider keys have a few dozen.
const BYTES_MAX: u64 = 4_096;

/// A secret in a file. The file is read on every use, so that a new secret takes effect
/// immediately.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretFile(PathBuf);

impl SecretFile {
    /// Refers to the secret in this file. Surrounding white space is ignored.
    pub fn in_file(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the time of the file's last change.
    pub(super) fn modified(&self) -> Option<WallTime> {
        let modified = self.0.metadata().ok()?.modified().ok()?;
        Some(wall_time(modified))
    }

    /// Reads the whole file, or returns a one-line error.
    pub(super) async fn read_text(&self) -> Result<String, String> {
        let with_path = |problem: &dyn fmt::Display| format!("{}: {problem}", self.0.display());
        let file = tokio::fs::File::open(&self.0)
            .await
            .map_err(|error| with_path(&error))?;
        let mut text = String::new();
        let read = file
            .take(BYTES_MAX + 1)
            .read_to_string(&mut text)
            .await
            .map_err(|error| with_path(&error))?;
        if read as u64 > BYTES_MAX {
            return Err(with_path(&format!(
                "too long for a secret; the limit is {BYTES_MAX} bytes"
            )));
        }

        Ok(text)
    }

    /// Reads the secret, or returns a one-line error.
    pub(super) async fn read(&self) -> Result<String, String> {
        let text = self.read_text().await?;
        let secret = text.trim_start_matches('\u{feff}').trim();
        let is_one = !secret.is_empty() && secret.bytes().all(|byte| byte.is_ascii_graphic());
        if is_one {
            Ok(secret.to_owned())
        } else {
            let path = self.0.display();
            Err(format!(
                "{path}: the file must contain only the secret, on one line"
            ))
        }
    }
}

impl fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the secret in {}", self.0.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_secret_is_reread_and_validated_each_time() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        let secret = SecretFile::in_file(&path);
        assert!(secret.read().await.unwrap_err().contains("key: "));

        for (text, read) in [("abc\n", "abc"), ("  def", "def")] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(secret.read().await.unwrap(), read);
        }

        for text in ["", "\n", "a b", "a\nb", &"x".repeat(5_000)] {
            std::fs::write(&path, text).unwrap();
            let error = secret.read().await.unwrap_err();
            assert!(!error.contains("xxx") && !error.contains("a b"), "{error}");
        }
    }
}
