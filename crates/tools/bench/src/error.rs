//! Errors of the benchmark.

use std::io;

/// A benchmark failure.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    /// A program cannot be started.
    #[error("cannot start {program}: {source}; is it installed?")]
    Start { program: String, source: io::Error },
    /// A proxy did not become ready.
    #[error(
        "{proxy} exited or gave no valid response within {seconds} s; last log line: {last_line}"
    )]
    NotReady {
        proxy: String,
        seconds: u64,
        last_line: String,
    },
    /// A load generator failed.
    #[error("{program} failed: {why}")]
    Load { program: String, why: String },
    /// An I/O error on a file or socket.
    #[error("{what}: {source}")]
    Io { what: String, source: io::Error },
    /// The report is incomplete.
    #[error("{0} of the measurements failed; see the lines above")]
    NotAll(u32),
    /// An expected effect did not occur.
    #[error("timed out waiting for {0}")]
    TimedOut(String),
    /// The cluster did not behave as required.
    #[error("{0}")]
    Unexpected(String),
    /// A process of the cluster cannot be started or changed.
    #[error(transparent)]
    Process(#[from] twinsite_lab::process::ProcessError),
    /// The lab cannot be created.
    #[error(transparent)]
    Lab(#[from] twinsite_lab::lab::LabError),
    /// A call to the cluster failed.
    #[error(transparent)]
    Api(#[from] twinsite_api::ApiError),
    /// A command to the cluster's Redis failed.
    #[error("redis: {0}")]
    Redis(#[from] redis::RedisError),
    /// Generating certificates failed.
    #[error(transparent)]
    Certificate(#[from] twinsite_pki::IssuanceError),
}

impl BenchError {
    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}
