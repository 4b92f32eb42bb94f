//! Replaces a file so that a reader sees the old content or the new one, and never a part.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::NamedTempFile;

/// The next content of a file. A draft that is dropped leaves nothing behind. All calls block.
#[must_use = "only a published draft replaces the file"]
pub struct Draft<'a> {
    file: NamedTempFile,
    path: &'a Path,
}

impl<'a> Draft<'a> {
    /// Writes the content beside `path`. The draft has its mode from its creation on, so a secret
    /// is never readable by others.
    pub fn new(path: &'a Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<Self> {
        let mut file = tempfile::Builder::new()
            .prefix(path.file_name().unwrap_or_default())
            .suffix(".new")
            .permissions(Permissions::from_mode(mode))
            .tempfile_in(folder_of(path))?;
        file.write_all(content.as_ref())?;
        Ok(Self { file, path })
    }

    pub fn as_file(&self) -> &File {
        self.file.as_file()
    }

    /// Replaces the file without a wait for the disk. A power loss may empty the file.
    pub fn publish(self) -> io::Result<()> {
        self.file.persist(self.path)?;
        Ok(())
    }

    /// Replaces the file, and returns when the change would survive a power loss.
    pub fn publish_durably(self) -> io::Result<()> {
        let folder = folder_of(self.path);
        self.as_file().sync_all()?;
        self.publish()?;
        File::open(folder)?.sync_all()
    }
}

fn folder_of(path: &Path) -> &Path {
    let named = path.parent().filter(|it| !it.as_os_str().is_empty());
    named.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_a_published_draft_changes_the_file_and_its_mode() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        fs::write(&path, "old").unwrap();

        drop(Draft::new(&path, "dropped", 0o600).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");

        let draft = Draft::new(&path, "new", 0o600).unwrap();
        draft.publish_durably().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
