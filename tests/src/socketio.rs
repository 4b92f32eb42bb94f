//! Real Socket.IO: the programs in `tests/socketio`, with their npm packages.

use crate::{left_out, program};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The programs, ready to be run with `node`.
#[derive(Debug, Clone)]
pub struct SocketIo {
    folder: PathBuf,
}

impl SocketIo {
    /// Prepares the programs beside the packages that `cargo xtask test` installs. Records the test as
    /// skipped if a prerequisite is missing.
    ///
    /// # Panics
    /// If the programs cannot be copied.
    pub fn installed(what: &str) -> Option<Self> {
        if Command::new("node").arg("--version").output().is_err() {
            left_out(what, "node is not installed");
            return None;
        }
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("socketio");
        let target = program().ancestors().nth(2).map(Path::to_owned).unwrap_or_default();
        let folder = target.join("socketio");
        let read = |folder: &Path| fs::read(folder.join("package-lock.json")).ok();
        // npm writes this last.
        let whole = folder.join("node_modules/.package-lock.json").is_file();
        if !whole || read(&folder) != read(&source) {
            left_out(what, "the packages of npm are not installed; `cargo xtask test` does that");
            return None;
        }
        // Node resolves packages relative to the module's location.
        for script in
            ["browsers.mjs", "guests.mjs", "sessions.mjs", "logins.mjs", "meeting.mjs", "participants.mjs"]
        {
            let copied = fs::copy(source.join(script), folder.join(script));
            copied.unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
        }
        Some(Self { folder })
    }

    /// The meeting instance, as `twinsite lab up --meeting-program` takes it.
    pub fn meeting(&self) -> String {
        format!("node '{}'", self.folder.join("meeting.mjs").display())
    }

    /// The program that logs people in, with their sessions in Redis.
    pub fn logins(&self) -> PathBuf {
        self.folder.join("logins.mjs")
    }

    /// The program of a room's guests, which use every Socket.IO transport.
    pub fn guests(&self) -> PathBuf {
        self.folder.join("guests.mjs")
    }

    /// The program of participants that keep cookies and log in.
    pub fn browsers(&self) -> PathBuf {
        self.folder.join("browsers.mjs")
    }

    /// The program of the participants.
    pub fn participants(&self) -> PathBuf {
        self.folder.join("participants.mjs")
    }
}
