//! Errors of the guardian and its client.

use super::protocol::BadFrame;
use std::io;
use std::path::PathBuf;

/// Why the guardian is unreachable or cannot run.
#[derive(Debug, thiserror::Error)]
pub enum GuardianError {
    /// No process listens on the socket.
    #[error(
        "no guardian answers at {path}: {source}; start `twinsite guardian` with the same \
         configuration"
    )]
    Absent {
        /// The socket.
        path: PathBuf,
        source: io::Error,
    },
    /// The connection to the guardian broke.
    #[error("the guardian no longer listens")]
    Lost,
    /// Another guardian is already running.
    #[error("another guardian already guards {path}; stop it first")]
    AlreadyGuarded {
        /// The data directory.
        path: PathBuf,
    },
    /// The guardian's socket or files cannot be set up.
    #[error("cannot {what} {path}: {source}")]
    Setup {
        /// The operation.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// A task that watches a process panicked.
    #[error(
        "monitoring of a node process failed; restart the guardian, which resumes from its record"
    )]
    Broken,
    /// The peer sent an invalid frame.
    #[error(transparent)]
    Nonsense(#[from] BadFrame),
}

impl GuardianError {
    /// Whether a retry may succeed.
    pub const fn retryable(&self) -> bool {
        matches!(self, Self::Absent { .. } | Self::Lost)
    }
}
