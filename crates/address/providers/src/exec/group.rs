//! Runs the operator's program, which moves a floating IP or changes a DNS record.
//!
//! The program gets its own process group, so that one signal also kills its children. A surviving
//! child could otherwise make a change after the timeout.

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use twinsite_floating_ip::boot_now;
use twinsite_model::BootTime;

/// Size limit of the response, in bytes.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;
/// Bytes of stderr that are kept. Their last line is reported.
const STDERR_BYTES_MAX: u64 = 16 * 1024;
/// Length limit of the reported line, in characters.
const ERROR_LINE_LENGTH_MAX: usize = 160;

/// Why there is no response.
#[derive(Debug)]
pub(super) enum RunError {
    /// The program was not started, so nothing has changed.
    NotStarted(String),
    /// The program ran, but failed or did not respond properly. The change may have been made.
    Failed(String),
}

/// Runs a program with `request` on stdin, and returns its output if it succeeds.
///
/// The program is not started after `until`, and its whole group is killed after `timeout`. For the
/// group to end by `until`, the caller must choose `timeout` accordingly.
///
/// Unlike `timeout`, `until` also covers a stall of this process before the call.
pub(super) async fn run(
    program: &Path,
    arguments: &[String],
    request: Vec<u8>,
    timeout: Duration,
    until: Option<BootTime>,
) -> Result<Vec<u8>, RunError> {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.process_group(0).kill_on_drop(true);
    if until.is_some_and(|until| boot_now() >= until) {
        return Err(RunError::NotStarted(
            "the deadline has passed: not started".to_owned(),
        ));
    }

    let child = command
        .spawn()
        .map_err(|error| RunError::NotStarted(format!("cannot be started: {error}")))?;
    let mut group = ProcessGroup::of(child)
        .map_err(|error| RunError::Failed(format!("cannot be monitored: {error}")))?;
    // After a timeout or an I/O error, dropping `group` kills the processes.
    match tokio::time::timeout(timeout, communicate(&mut group, request)).await {
        Ok(Ok((status, response, _))) if status.success() => Ok(response),
        Ok(Ok((status, _, error_output))) => Err(RunError::Failed(format!(
            "{status}{}",
            last_line(&error_output)
        ))),
        Ok(Err(error)) => Err(RunError::Failed(error.to_string())),
        Err(_) => Err(RunError::Failed(format!(
            "no answer within {} ms: killed",
            timeout.as_millis()
        ))),
    }
}

/// Writes the request while it reads both outputs, because a full pipe would block the program.
/// Returns the exit status, stdout and stderr. After an error, such as an oversized response, the
/// caller kills the processes by dropping `group`.
async fn communicate(
    group: &mut ProcessGroup,
    request: Vec<u8>,
) -> io::Result<(ExitStatus, Vec<u8>, Vec<u8>)> {
    let stdin = group.child.stdin.take();
    let stdout = group.child.stdout.take();
    let stderr = group.child.stderr.take();
    let (Some(mut stdin), Some(stdout), Some(stderr)) = (stdin, stdout, stderr) else {
        return Err(io::Error::other("the process has no standard streams"));
    };

    let write_request = async {
        // A program may respond without reading its input.
        drop(stdin.write_all(&request).await);
        drop(stdin);
        Ok(())
    };
    let read_response = async {
        let response = read(stdout, RESPONSE_BYTES_MAX).await?;
        if response.len() as u64 > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the response has more than {RESPONSE_BYTES_MAX} bytes: killed"
            )));
        }
        Ok(response)
    };

    let error_output = async {
        let mut stderr = stderr;
        let error_output = read(&mut stderr, STDERR_BYTES_MAX).await?;
        // Discard the rest, so that the program does not block on a full pipe.
        tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await?;
        Ok(error_output)
    };

    // Leftover children may hold the pipes open, so kill the group when the program exits. `NOWAIT`
    // leaves the program unreaped, which reserves the group's ID until that kill.
    let id = group.id;
    let exited = tokio::task::spawn_blocking(move || {
        waitid(
            WaitId::Pid(id),
            WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        )
    });

    let ended = async {
        exited.await.map_err(io::Error::other)??;
        group.kill();
        Ok(())
    };
    let ((), response, error_output, ()) =
        tokio::try_join!(write_request, read_response, error_output, ended)?;
    let status = group.child.wait().await?;
    Ok((status, response, error_output))
}

/// Reads at most `bytes_max + 1` bytes. The extra byte shows that the stream exceeds the limit.
async fn read(stream: impl AsyncRead + Unpin, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stream.take(bytes_max + 1).read_to_end(&mut bytes).await?;
    Ok(bytes)
}

fn last_line(error_output: &[u8]) -> String {
    let text = String::from_utf8_lossy(error_output);
    let line = text
        .lines()
        .rev()
        .find(|line| !line.trim().is_empty())
        .unwrap_or_default();
    let line: String = line
        .trim()
        .chars()
        .filter(|c| !c.is_control())
        .take(ERROR_LINE_LENGTH_MAX)
        .collect();

    if line.is_empty() {
        line
    } else {
        format!(": {line}")
    }
}

/// A child that leads a process group. Its PID, which is also the group's ID, is reserved only
/// until it is reaped. The group is therefore killed first.
struct ProcessGroup {
    child: Child,
    id: Pid,
}

impl ProcessGroup {
    fn of(child: Child) -> io::Result<Self> {
        let id = child
            .id()
            .and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        let id = id.ok_or_else(|| io::Error::other("the process has no id"))?;
        Ok(Self { child, id })
    }

    fn kill(&self) {
        // An error means that the group is already gone.
        let _gone = kill_process_group(self.id, Signal::KILL);
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // After the child is reaped, its PID may be reused.
        if self.child.id().is_some() {
            self.kill();
        }
    }
}
