//! Cleans up after a killed drill.
//!
//! A separate process waits until its standard input closes, which the kernel does however the
//! runner exits. The cluster's processes then exit automatically (see the reaper). This process
//! removes the lab's namespaces and mounts, and the cluster's folder.

use crate::error::{CliError, Exit};
use clap::Args;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, io};
use twinsite_drill::process_identity::ProcessIdentity;
use twinsite_lab::lab::leftovers;

/// Time allowed for the runner to exit after its pipe has closed.
const DEATH_MAX: Duration = Duration::from_secs(60);
/// Number of attempts to remove the folder. Processes that are being killed may still write to it.
const ATTEMPTS: u32 = 50;
const AGAIN: Duration = Duration::from_millis(100);

/// `janitor`, an internal command.
#[derive(Debug, Args)]
pub struct CleanupArguments {
    /// Process id of the drill runner
    #[arg(long)]
    pid: u32,
    /// Start time of the drill runner
    #[arg(long)]
    started: u64,
    /// Cluster folder to remove
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// Waits for the runner to exit, then removes its leftovers.
pub(crate) fn run(arguments: &CleanupArguments) -> Exit {
    drop(io::copy(&mut io::stdin().lock(), &mut io::sink()));
    let runner = ProcessIdentity {
        pid: arguments.pid,
        started: arguments.started,
    };
    if !runner.wait(DEATH_MAX) {
        return Exit::Refused;
    }

    let left = leftovers::namespaces(runner.pid);
    if !left.is_empty() {
        leftovers::kill_processes_in(&left);
        leftovers::remove_leftovers();
    }
    if let Some(folder) = &arguments.folder {
        remove(folder);
    }
    Exit::Done
}

fn remove(folder: &Path) {
    for _ in 0..ATTEMPTS {
        match fs::remove_dir_all(folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => std::thread::sleep(AGAIN),
            _ => return,
        }
    }
}

/// Handle of the waiting cleanup process. Dropping it kills the process, because no cleanup is
/// needed then.
#[derive(Debug)]
pub(crate) struct CleanupProcess(Child);

impl CleanupProcess {
    /// Starts the cleanup process. Call it before entering a lab, because the cleanup process must
    /// run outside.
    pub(crate) fn start(folder: Option<&Path>) -> Result<Self, CliError> {
        let failed = |source| CliError::System {
            what: "start the cleanup process",
            source,
        };
        let own = ProcessIdentity::own().map_err(failed)?;
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command.arg("janitor");

        command.args([
            "--pid",
            &own.pid.to_string(),
            "--started",
            &own.started.to_string(),
        ]);
        if let Some(folder) = folder {
            command.arg("--folder").arg(folder);
        }

        // A separate process group keeps Ctrl-C from reaching it.
        command
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command.spawn().map(Self).map_err(failed)
    }
}

impl Drop for CleanupProcess {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}
