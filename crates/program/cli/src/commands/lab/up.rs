//! `twinsite lab up`: starts the lab's supervisor and shows progress until the lab is ready.

use super::arguments::UpArguments;
use super::supervisor::{self, StartupMessage};
use crate::error::{CliError, Exit};
use crate::local_cluster;
use crate::progress::ProgressLine;
use crate::signals::Interrupts;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_lab::persistent_lab::LabRegistry;
use twinsite_lab::process::Launcher;

/// Maximum number of bytes read from the supervisor during start-up.
const WORDS_MAX: u64 = 1024 * 1024;
/// Time allowed for the supervisor to exit after a cancelled or failed start.
const END_MAX: Duration = Duration::from_secs(30);
/// Bytes of the supervisor's log to show if it exits without a message.
const TAIL_BYTES: usize = 2_000;

/// `twinsite lab up`, in the background.
pub(super) fn run(arguments: &UpArguments) -> Result<Exit, CliError> {
    let program = std::env::current_exe().map_err(CliError::Output)?;
    let store = supervisor::store(arguments, &Launcher::new(&program))?;
    if store == StoreChoice::Embedded && !arguments.embedded {
        anstream::eprintln!("{}", local_cluster::NO_REDIS);
    }

    let log = LabRegistry::default().open_log(&arguments.name)?;
    let mut command = Command::new(program);
    command.args(std::env::args_os().skip(1)).arg("--detached");
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log);
    crate::runtime::runtime()?.block_on(async {
        let supervisor = command.spawn();
        let supervisor = supervisor.map_err(|source| CliError::System {
            what: "start the lab's supervisor",
            source,
        })?;
        wait(arguments, supervisor).await
    })
}

async fn wait(arguments: &UpArguments, mut supervisor: Child) -> Result<Exit, CliError> {
    let progress = ProgressLine::new();
    progress.hint("creating the network");

    // The supervisor aborts if this pipe closes before the lab is ready, however this process
    // exits.
    let wanted = supervisor.stdin.take();
    let Some(out) = supervisor.stdout.take() else {
        unreachable!("its output is a pipe")
    };

    let mut words = BufReader::new(out.take(WORDS_MAX)).lines();
    let mut interrupts = Interrupts::new();

    loop {
        let line = tokio::select! {
            line = words.next_line() => line,
            () = interrupts.next() => {
                progress.show("ending all processes");
                drop(wanted);
                drop(timeout(END_MAX, supervisor.wait()).await);
                progress.end();
                return Ok(Exit::Refused);
            }
        };
        let word = line
            .ok()
            .flatten()
            .and_then(|line| serde_json::from_str(&line).ok());

        match word {
            Some(StartupMessage::Waiting { stage, done, of }) => {
                progress.starting(&stage, done, of);
            }
            Some(StartupMessage::Ready(ready)) => {
                progress.end();
                return supervisor::print(&ready, arguments.json).map(|()| Exit::Done);
            }
            Some(StartupMessage::Failed { why, code }) => {
                drop(timeout(END_MAX, supervisor.wait()).await);
                progress.end();
                return Err(CliError::OfLab { why, code });
            }
            None => {
                progress.end();
                return Err(handle_unexpected_exit(arguments, supervisor).await?);
            }
        }
    }
}

/// Handles a supervisor that exited or sent an invalid message: removes the lab and returns the
/// error.
async fn handle_unexpected_exit(
    arguments: &UpArguments,
    mut supervisor: Child,
) -> Result<CliError, CliError> {
    let failed = |source| CliError::System {
        what: "stop the lab's supervisor",
        source,
    };
    supervisor.start_kill().map_err(failed)?;

    let status = supervisor.wait().await.map_err(failed)?;
    let tail = match LabRegistry::default().find(&arguments.name) {
        // Another supervisor owns the lab of this name.
        Ok(found) if found.is_supervised() => String::new(),
        Ok(found) => {
            let log = std::fs::read(found.log()).unwrap_or_default();
            found.remove()?;
            String::from_utf8_lossy(&log[log.len().saturating_sub(TAIL_BYTES)..])
                .trim_end()
                .to_owned()
        }
        Err(_) => String::new(),
    };

    let tail = if tail.is_empty() {
        tail
    } else {
        format!("; end of its log:\n{tail}")
    };
    Ok(CliError::Refused(format!(
        "the lab's supervisor exited ({status}) before the lab was up{tail}"
    )))
}
