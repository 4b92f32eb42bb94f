//! Runs a program in its own process group.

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
const ANSWER_BYTES_MAX: u64 = 64 * 1024;
/// Bytes of stderr that are kept. Their last line is reported.
const COMPLAINT_BYTES_MAX: u64 = 16 * 1024;
/// Length limit of the reported line, in characters.
const COMPLAINT_LENGTH_MAX: usize = 160;

/// Why there is no response.
#[derive(Debug)]
pub(super) enum RunError {
    /// The program was not started.
    NotStarted(String),
    /// The program ran, but failed or did not respond properly.
    Badly(String),
}

/// Runs a program with `question` on stdin, and returns its output if it succeeds. The program is
/// not started after `until`, and its whole group has ended by then.
pub(super) async fn run(
    program: &Path,
    arguments: &[String],
    question: Vec<u8>,
    timeout: Duration,
    until: Option<BootTime>,
) -> Result<Vec<u8>, RunError> {
    let mut command = Command::new(program);
    command
        .args(arguments)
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
        .map_err(|error| RunError::Badly(format!("cannot be monitored: {error}")))?;
    match tokio::time::timeout(timeout, communicate(&mut group, question)).await {
        Ok(Ok((status, answer, _))) if status.success() => Ok(answer),
        Ok(Ok((status, _, error_output))) => Err(RunError::Badly(format!(
            "{status}{}",
            last_line(&error_output)
        ))),
        Ok(Err(error)) => Err(RunError::Badly(error.to_string())),
        Err(_) => Err(RunError::Badly(format!(
            "no answer within {} ms: killed",
            timeout.as_millis()
        ))),
    }
}

async fn communicate(
    group: &mut ProcessGroup,
    question: Vec<u8>,
) -> io::Result<(ExitStatus, Vec<u8>, Vec<u8>)> {
    let stdin = group.child.stdin.take();
    let stdout = group.child.stdout.take();
    let stderr = group.child.stderr.take();
    let (Some(mut stdin), Some(stdout), Some(stderr)) = (stdin, stdout, stderr) else {
        return Err(io::Error::other("the process has no standard streams"));
    };

    let say = async {
        // A program may respond without reading its input.
        drop(stdin.write_all(&question).await);
        drop(stdin);
        Ok(())
    };
    let hear = async {
        let answer = read(stdout, ANSWER_BYTES_MAX).await?;
        if answer.len() as u64 > ANSWER_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the response has more than {ANSWER_BYTES_MAX} bytes: killed"
            )));
        }
        Ok(answer)
    };

    let error_output = async {
        let mut stderr = stderr;
        let error_output = read(&mut stderr, COMPLAINT_BYTES_MAX).await?;
        // Discard the rest, so that the program does not block on a full pipe.
        tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await?;
        Ok(error_output)
    };

    // Leftover children may hold the pipes open, so kill the group when the program exits.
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
    let ((), answer, error_output, ()) = tokio::try_join!(say, hear, error_output, ended)?;
    let status = group.child.wait().await?;
    Ok((status, answer, error_output))
}

async fn read(stream: impl AsyncRead + Unpin, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stream.take(most + 1).read_to_end(&mut bytes).await?;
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
        .take(COMPLAINT_LENGTH_MAX)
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
