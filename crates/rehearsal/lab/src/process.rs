//! The process backend: a whole cluster as processes of this machine, on loopback addresses or in a
//! lab.
//!
//! No process outlives the runner. All processes are in one group, whose leader is the reaper. The
//! reaper kills the group when its standard input closes, which happens however the runner dies.
//! This also covers kill -9 of the runner, and frozen children.

mod block;
mod children;
mod cluster;
mod expired_certificate;
mod files;
mod launcher;
mod meeting_program;
mod readiness;
mod webhook;

pub use block::{LoopbackBlock, NoFreeBlockError};
pub use children::Children;
pub use children::PidTable;
pub use cluster::{Cluster, ClusterOptions, ExitedProcess};
pub use files::FilesError;
pub use launcher::Launcher;
pub use meeting_program::{MeetingProgram, ProgramCommand, ProgramCommandError};
pub use readiness::StartupProgress;
use twinsite_drill::process_name::ProcessName;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// Why the cluster cannot be started or changed.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// No free block of loopback addresses.
    #[error(transparent)]
    NoBlock(#[from] NoFreeBlockError),
    /// The cluster's files cannot be written.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The WAN relay cannot be set up.
    #[error(transparent)]
    Wan(#[from] crate::wan::WanError),
    /// The lab's network cannot be changed.
    #[error(transparent)]
    Lab(#[from] crate::lab::LabError),
    /// The requested fault is possible only in a lab.
    #[error("{0} is possible in a lab only; run the drill with --lab, as root")]
    NoLab(&'static str),
    /// The requested fault needs a node with its own disk.
    #[error("{0} has no disk of its own; set topology.disk_mib in the scenario")]
    NoDisk(twinsite_model::NodeName),
    /// A disk cannot be filled or emptied.
    #[error("the disk of {node}: {source}")]
    Disk {
        /// The disk's node.
        node: twinsite_model::NodeName,
        source: io::Error,
    },
    /// The provider of the floating address cannot be simulated.
    #[error(transparent)]
    Provider(#[from] crate::provider::LabProviderError),
    /// A program cannot be started.
    #[error(
        "cannot start {process} ({program}): {source}; check that the program exists and may be run"
    )]
    Spawn {
        /// The affected process.
        process: ProcessName,
        program: String,
        source: io::Error,
    },
    /// The receiver of notifications cannot be started.
    #[error("cannot listen for the cluster's notifications: {0}")]
    Webhook(io::Error),
    /// The reaper process cannot be started.
    #[error("cannot start /bin/sh, which ends the cluster's processes when this one dies: {0}")]
    Reaper(io::Error),
    /// A process exited unexpectedly.
    #[error(
        "{process} ended ({status}) while the cluster was starting; its last output, from {}:\n\
         {tail}",
        log.display()
    )]
    Ended {
        /// The affected process.
        process: ProcessName,
        /// The exit status.
        status: String,
        log: PathBuf,
        /// The last lines of the log.
        tail: String,
    },
    /// The cluster did not become ready in time.
    #[error(
        "not ready after {}: {waiting_for}; see the logs in {}",
        humantime::format_duration(*after),
        logs.display()
    )]
    NotReady {
        /// The timeout.
        after: Duration,
        /// The checks that still failed.
        waiting_for: String,
        /// Where the logs are.
        logs: PathBuf,
    },
    /// A signal could not be sent or a process could not be waited for.
    #[error("{process}: {source}")]
    Signal {
        /// The affected process.
        process: ProcessName,
        source: io::Error,
    },
    /// There is no such process in this cluster.
    #[error("there is no {0} in this cluster")]
    Unknown(ProcessName),
    /// The requested fault needs a Redis that belongs to the cluster.
    #[error(
        "this cluster does not run a Redis of its own; run the drill without --redis and --embedded"
    )]
    NotOurRedis,
    /// A Redis command failed.
    #[error("redis: {0}")]
    Redis(#[from] redis::RedisError),
    /// The offline recovery failed.
    #[error("recovery on {node} failed ({status}):\n{output}")]
    Recover {
        /// The survivor.
        node: twinsite_model::NodeName,
        /// The exit status.
        status: String,
        /// The command's output.
        output: String,
    },
}

#[cfg(test)]
mod tests;
