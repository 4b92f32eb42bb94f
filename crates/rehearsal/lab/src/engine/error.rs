//! Reasons for which a drill cannot run.

use super::backend::BackendError;
use std::time::Duration;
use twinsite_drill::cluster_api::ClusterApiError;

/// A drill could not be run. A drill that runs and exceeds a limit yields a report, not an error.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The cluster does not meet the scenario's guards and cannot be made to.
    #[error("the drill was not started: {0}")]
    Guard(String),
    /// The cluster did not become healthy before or after a run.
    #[error(
        "the cluster did not become healthy within {}: {why}",
        humantime::format_duration(*timeout)
    )]
    NotHealthy {
        timeout: Duration,
        /// The reason why the cluster was not healthy.
        why: String,
    },
    /// The backend failed.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// A request to the cluster failed.
    #[error("the request to the cluster failed: {0}")]
    Api(#[from] ClusterApiError),
    /// The session store's write log could not be read.
    #[error("cannot read the write log of the session store: {0}")]
    Store(#[from] redis::RedisError),
    /// A system call failed.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// An operation timed out, but the measuring machine stalled meanwhile.
    #[error(
        "{problem}; this machine stalled for {}, so the result is inconclusive: run the drill \
         again when nothing else is done here",
        humantime::format_duration(*stalled)
    )]
    Disturbed {
        /// Length of the stall.
        stalled: Duration,
        /// The error that the stall may explain.
        problem: Box<EngineError>,
    },
}
