//! Provider credentials, which are stored only in files.

use crate::budget::wall_time;
use std::fmt;
use std::path::{Path, PathBuf};
use tokio::task::spawn_blocking;
use twinsite_diagnostics::{FileError, SECRET_BYTES_MAX, read_secret, read_text};
use twinsite_model::WallTime;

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
        self.read_with(|path| read_text(path, SECRET_BYTES_MAX))
            .await
    }

    /// Reads a secret that fits into a header, or returns a one-line error.
    pub(super) async fn read(&self) -> Result<String, String> {
        let secret = self.read_with(read_secret).await?;
        if secret.bytes().all(|byte| byte.is_ascii_graphic()) {
            Ok(secret)
        } else {
            Err(format!(
                "{}: the secret has a space or a character beyond ASCII; leave only the secret in \
                 the file",
                self.0.display()
            ))
        }
    }

    async fn read_with(
        &self,
        read: fn(&Path) -> Result<String, FileError>,
    ) -> Result<String, String> {
        let path = self.0.clone();
        let read = spawn_blocking(move || read(&path).map_err(|error| error.to_string()));
        read.await.map_err(|error| error.to_string())?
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
