//! Errors and exit codes of commands.

use crate::bootstrap::{ClusterFolderError, InvitationError};
use serde_json::{Value, json};
use std::io;
use std::path::PathBuf;
use twinsite_api::{ApiError, ErrorReason};
use twinsite_consensus::grpc::TlsError;
use twinsite_consensus::{DiskError, RecoveryError};
use twinsite_diagnostics::FileError;
use twinsite_drill::archive::ArchiveError;
use twinsite_drill::report::DrillVerdict;
use twinsite_floating_ip::AddressProviderError;
use twinsite_lab::engine::EngineError;
use twinsite_lab::lab::LabError;
use twinsite_lab::meeting::MeetingError;
use twinsite_lab::persistent_lab::LabRegistryError;
use twinsite_lab::process::ProcessError;
use twinsite_node::NodeError;
use twinsite_node::tasks::ProviderSetupError;
use twinsite_node_config::identity::CredentialsError;

/// Outcome of a command, which determines its exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Done, or the answer was printed.
    Done,
    /// The command was refused, or a limit was exceeded.
    Refused,
    /// A checked file is invalid.
    Wrong,
    /// There is no quorum, so the result is one node's local view.
    NoQuorum,
    /// A time limit was missed while the measuring machine itself stalled.
    Disturbed,
}

impl From<DrillVerdict> for Exit {
    fn from(verdict: DrillVerdict) -> Self {
        match verdict {
            DrillVerdict::Pass => Self::Done,
            DrillVerdict::Fail | DrillVerdict::Aborted => Self::Refused,
            DrillVerdict::Disturbed => Self::Disturbed,
        }
    }
}

/// Error of a command. Each message is one line with the problem and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The arguments are invalid or inconsistent.
    #[error("{0}")]
    Usage(String),
    /// Writing to standard output failed.
    #[error("cannot print: {0}")]
    Output(io::Error),
    /// A system call failed unexpectedly.
    #[error("cannot {what}: {source}")]
    System {
        /// The attempted action.
        what: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// The forced recovery failed.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// A cluster on this machine cannot be run.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A lab cannot be created or entered.
    #[error(transparent)]
    Lab(#[from] LabError),
    /// A lab cannot be registered or found.
    #[error(transparent)]
    Register(#[from] LabRegistryError),
    /// The lab's supervisor failed to create the lab.
    #[error("{why}")]
    OfLab {
        /// The supervisor's error message.
        why: String,
        /// The supervisor's exit code.
        code: u8,
    },
    /// The request was refused.
    #[error("{0}")]
    Refused(String),
    /// An output file cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A drill report cannot be saved, found or read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The files of a new cluster cannot be written.
    #[error(transparent)]
    Founding(#[from] ClusterFolderError),
    /// A host did not get its files.
    #[error(transparent)]
    Invitation(#[from] InvitationError),
    /// A drill could not be run.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The sample meeting instance cannot run.
    #[error(transparent)]
    Meeting(#[from] MeetingError),
    /// The cluster's API returned an error.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// No node or process responded.
    #[error("{0}")]
    Unreachable(String),
    /// A daemon failed, or its configuration, certificates or data are unusable.
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Converts errors that commands share with the daemons.
macro_rules! from_node_error {
    ($($source:ty),+) => {$(
        impl From<$source> for CliError {
            fn from(error: $source) -> Self {
                Self::Node(error.into())
            }
        }
    )+};
}

from_node_error!(
    FileError,
    DiskError,
    CredentialsError,
    AddressProviderError,
    ProviderSetupError,
    TlsError
);

/// Damaged, foreign or outdated data (`EX_CONFIG` of sysexits.h): a supervisor must not restart
/// into it.
const CODE_DATA: u8 = 78;
/// The measurement is invalid because the machine stalled. Scripts may retry.
pub(crate) const CODE_DISTURBED: u8 = 5;

impl CliError {
    /// Returns the error for `--json`. It has the API's form, and an error from elsewhere has no
    /// reason.
    pub fn to_json(&self) -> Value {
        let mut error = match self {
            Self::Api(error) => twinsite_api::json::error_json(error),
            other => json!({ "reason": null, "message": other.to_string() }),
        };
        error["exit_code"] = json!(self.code());
        json!({ "error": error })
    }

    /// The exit code that scripts see.
    pub fn code(&self) -> u8 {
        match self {
            Self::Usage(_) | Self::Node(NodeError::Usage(_)) => 2,
            Self::Engine(EngineError::Disturbed { .. }) => CODE_DISTURBED,
            Self::Unreachable(_) | Self::Register(LabRegistryError::Unknown { .. }) => 4,
            Self::OfLab { code, .. } => *code,
            Self::Api(error) if error.reason == ErrorReason::NoQuorum => 3,
            Self::Api(error)
                if matches!(
                    error.reason,
                    ErrorReason::Unavailable | ErrorReason::NotLeader
                ) =>
            {
                4
            }
            Self::Node(error) if error.is_lasting() => CODE_DATA,
            _ => 1,
        }
    }
}
