//! Runs the program without root, even if the tests run as root.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The user and the group `nobody`.
const NOBODY: u32 = 65_534;

/// A user without privileges, with a folder for temporary files and reports.
pub struct OrdinaryUser {
    folder: PathBuf,
}

impl OrdinaryUser {
    /// Copies the program into the folder, because the user may have no access to the build.
    pub fn in_folder(folder: &Path) -> std::io::Result<Self> {
        fs::copy(crate::program(), folder.join("twinsite"))?;
        fs::set_permissions(folder, fs::Permissions::from_mode(0o1777))?;
        Ok(Self {
            folder: folder.to_owned(),
        })
    }

    /// Returns a command that runs the program as this user.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.folder.join("twinsite"));
        command
            .args(arguments)
            .current_dir("/")
            .env("TMPDIR", &self.folder)
            .env("TWINSITE_REPORTS", &self.folder)
            .env_remove("TWINSITE_CLIENT");

        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}
