//! Real Socket.IO: the programs in `tests/socketio`, with their npm packages.

use crate::installed_scripts;
use std::path::PathBuf;

/// The programs, ready to be run with `node`.
#[derive(Debug, Clone)]
pub struct SocketIo {
    folder: PathBuf,
}

impl SocketIo {
    /// Prepares the programs beside the packages that `cargo xtask test` installs. Records the test
    /// as skipped if a prerequisite is missing.
    ///
    /// # Panics
    /// If the programs cannot be copied.
    pub fn installed() -> Option<Self> {
        installed_scripts("socketio").map(|folder| Self { folder })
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
