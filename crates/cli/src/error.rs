//! Errors and exit codes of commands.

use crate::founding::{FoundingError, InvitationError};
use std::io;
use std::path::PathBuf;
use twinsite_api::{ApiError, Reason};
use twinsite_consensus::grpc::TlsError;
use twinsite_consensus::{DiskError, RecoveryError};
use twinsite_drill::archive::ArchiveError;
use twinsite_drill::engine::{EngineError, Verdict};
use twinsite_drill::standing::RegisterError;
use twinsite_floating_ip::ProviderError;
use twinsite_host::config::ConfigError;
use twinsite_host::identity::IdentityError;
use twinsite_node::NodeError;
use twinsite_node::tasks::ProviderSetupError;
use twinsite_testbed::lab::LabError;
use twinsite_testbed::meeting::MeetingError;
use twinsite_testbed::process::ProcessError;

/// How a command ended, for scripts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Done, or the answer was printed.
    Done,
    /// Refused, or a limit was broken.
    Refused,
    /// A file that was to be checked is wrong.
    Wrong,
    /// The answer is one node's own: there is no quorum.
    NoQuorum,
    /// Something came too late, but the machine that measured stood still meanwhile.
    Disturbed,
}

impl From<Verdict> for Exit {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Pass => Self::Done,
            Verdict::Fail | Verdict::Aborted => Self::Refused,
            Verdict::Disturbed => Self::Disturbed,
        }
    }
}

/// Why a command failed: one line that says what is wrong and what to do.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The arguments make no sense together.
    #[error("{0}")]
    Usage(String),
    /// Standard output is broken.
    #[error("cannot print: {0}")]
    Output(io::Error),
    /// The system refused something that it should not.
    #[error("cannot {what}: {source}")]
    System {
        /// What was tried.
        what: &'static str,
        /// What the system said.
        source: io::Error,
    },
    /// The forced recovery failed.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// A cluster on this machine cannot be run.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// There is no lab.
    #[error(transparent)]
    Lab(#[from] LabError),
    /// A lab cannot be noted or found.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// The lab could not be made by the process that was started for it.
    #[error("{why}")]
    OfLab {
        /// What it said.
        why: String,
        /// The exit code that it gave.
        code: u8,
    },
    /// It was asked for, and not done.
    #[error("{0}")]
    Refused(String),
    /// A file that was asked for cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A report of a drill cannot be kept, found or read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The files of a new cluster cannot be written.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    /// A host did not get its files.
    #[error(transparent)]
    Invitation(#[from] InvitationError),
    /// A drill could not be run.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The sample meeting instance cannot run.
    #[error(transparent)]
    Meeting(#[from] MeetingError),
    /// The cluster said no.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// Nobody answered.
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

from_node_error!(ConfigError, DiskError, IdentityError, ProviderError, ProviderSetupError, TlsError);

/// Damaged, foreign or outdated data (`EX_CONFIG` of sysexits.h): a supervisor must not restart into it.
const CODE_DATA: u8 = 78;
/// What was measured says nothing, for the machine stood still: scripts may try again.
pub(crate) const CODE_DISTURBED: u8 = 5;

impl CliError {
    /// The exit code that scripts see.
    pub fn code(&self) -> u8 {
        match self {
            Self::Usage(_) | Self::Node(NodeError::Usage(_)) => 2,
            Self::Engine(EngineError::Disturbed { .. }) => CODE_DISTURBED,
            Self::Unreachable(_) | Self::Register(RegisterError::Unknown { .. }) => 4,
            Self::OfLab { code, .. } => *code,
            Self::Api(error) if error.reason == Reason::NoQuorum => 3,
            Self::Api(error) if matches!(error.reason, Reason::Unavailable | Reason::NotLeader) => 4,
            Self::Node(error) if error.is_lasting() => CODE_DATA,
            _ => 1,
        }
    }
}
