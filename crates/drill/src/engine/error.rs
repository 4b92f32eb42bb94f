//! Reasons for which a drill cannot run.

use super::backend::BackendError;
use super::cluster_api::ApiError;
use std::time::Duration;

/// Why a drill could not be run. A drill that runs and breaks a limit is no error but a report.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The cluster is not as the scenario needs it, and cannot be made so.
    #[error("the drill was not begun: {0}")]
    Guard(String),
    /// The cluster did not become healthy before or after a run.
    #[error("the cluster did not become healthy within {}: {why}", humantime::format_duration(*within))]
    NotHealthy {
        /// How long was waited.
        within: Duration,
        /// What was missing.
        why: String,
    },
    /// The backend failed.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The cluster could not be asked.
    #[error("the cluster could not be asked: {0}")]
    Api(#[from] ApiError),
    /// The session store's record could not be read.
    #[error("the session store's record of writes could not be read: {0}")]
    Store(#[from] redis::RedisError),
    /// The machine refused something.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// It did not come about, but the machine that measures stood still meanwhile.
    #[error(
        "{problem}; but this machine itself stood still for {} meanwhile, so that says nothing: run it again when nothing \
         else is done here",
        humantime::format_duration(*stalled)
    )]
    Disturbed {
        /// For how long, without a pause.
        stalled: Duration,
        /// What did not come about.
        problem: Box<EngineError>,
    },
}
