//! Runs the commands of `node.toml`.

use rustix::process::{Pid, Signal, kill_process_group};
use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;
use twinsite_model::spec::HumanDuration;
use twinsite_node_config::config::CommandLine;

/// Maximum size of the line of standard error that a failure quotes, in bytes.
const STDERR_BYTES_MAX: u64 = 200;
/// Time for reading the rest of standard error. A child of the command may keep the pipe open.
const STDERR_TIMEOUT: Duration = Duration::from_millis(200);

/// Why a command has not succeeded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("`{program}`: {source}")]
    Start { program: String, source: io::Error },
    #[error("`{program}` ended with {status}{}{stderr}", if stderr.is_empty() { "" } else { ": " })]
    Failed {
        program: String,
        status: ExitStatus,
        stderr: String,
    },
    #[error("`{program}` took longer than {limit}")]
    Late {
        program: String,
        limit: HumanDuration,
    },
}

/// Kills an unfinished command with all its children. A finished one may have started a server.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(id) = self
            .0
            .id()
            .and_then(|id| Pid::from_raw(i32::try_from(id).ok()?))
        {
            kill_process_group(id, Signal::KILL).ok(); // fails only if the group has ended
        }
    }
}

/// Runs a command in its own process group, which is killed after `limit`. A failure quotes the
/// first line of its standard error.
pub(crate) async fn run(
    CommandLine { program, arguments }: &CommandLine,
    variables: &[(&str, String)],
    limit: Duration,
) -> Result<(), CommandError> {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .envs(variables.iter().cloned())
        // systemd's own tools would report to the node's unit, which logs a warning each time.
        .env_remove("NOTIFY_SOCKET")
        .process_group(0);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());

    let failed = |source| CommandError::Start {
        program: program.clone(),
        source,
    };

    let mut group = ProcessGroup(command.spawn().map_err(failed)?);
    let pipe = group.0.stderr.take();

    let mut first_line = Vec::new();
    let status = {
        // The command would block on a full pipe, so all its output is read.
        let reading = async {
            let Some(mut pipe) = pipe.map(BufReader::new) else {
                return;
            };
            drop(
                (&mut pipe)
                    .take(STDERR_BYTES_MAX)
                    .read_until(b'\n', &mut first_line)
                    .await,
            );
            drop(tokio::io::copy_buf(&mut pipe, &mut tokio::io::sink()).await);
        };

        let mut reading = pin!(reading);
        let mut waiting = pin!(timeout(limit, group.0.wait()));
        tokio::select! {
            () = &mut reading => waiting.await,
            status = &mut waiting => {
                drop(timeout(STDERR_TIMEOUT, reading).await);
                status
            }
        }
    };

    let late = |_| CommandError::Late {
        program: program.clone(),
        limit: HumanDuration(limit),
    };
    let status = status.map_err(late)?.map_err(failed)?;
    if status.success() {
        return Ok(());
    }

    let stderr = String::from_utf8_lossy(&first_line).trim_end().to_owned();
    Err(CommandError::Failed {
        program: program.clone(),
        status,
        stderr,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_command_that_hangs_is_killed_with_its_children() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let line =
            CommandLine::try_from("sh -c 'sleep 600 & echo $! > $FILE; wait'".to_owned()).unwrap();
        let result = run(
            &line,
            &[("FILE", file.path().display().to_string())],
            Duration::from_secs(2),
        )
        .await;
        assert_eq!(result.unwrap_err().to_string(), "`sh` took longer than 2s");

        let child = std::fs::read_to_string(file.path()).unwrap();
        let arguments =
            || std::fs::read(format!("/proc/{}/cmdline", child.trim())).unwrap_or_default();
        twinsite_test_support::until("the end of the child", || arguments().is_empty()).await;
    }
}
