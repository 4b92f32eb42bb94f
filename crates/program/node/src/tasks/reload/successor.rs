//! Starts the *successor*: the process that replaces this node in a reload, while this process
//! keeps serving its open connections.

use super::hangup::STAND_IN_VARIABLE;
use super::protocol::ControlStream;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::process::Command;

/// The node reads its whole database at the start.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Starts a program and prints its PID. The shell exits immediately, so that the service manager
/// becomes the parent and notices the program's exit. A background job would otherwise lose the
/// standard input.
const DETACH_SCRIPT: &str = r#"exec 3<&0; "$@" <&3 3<&- >&2 & echo $!"#;

/// Starts `program` with this process's arguments, and returns its PID once it listens on the
/// control socket in the data directory `data`.
///
/// Fails if the successor cannot start, or exits first. A successor that exceeds `START_TIMEOUT` is
/// killed, and the error follows its exit.
pub(super) async fn start(program: &Path, data: &Path, is_stand_in: bool) -> io::Result<u32> {
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", DETACH_SCRIPT, "sh"])
        .arg(program)
        .args(std::env::args_os().skip(1));

    // Later processes get the stand-in's PID, so that they start no second one.
    shell.envs(is_stand_in.then(|| (STAND_IN_VARIABLE, std::process::id().to_string())));

    // `WATCHDOG_PID` names this process, so with it the successor would not ping systemd.
    let output = shell
        .env_remove("WATCHDOG_PID")
        .stdout(Stdio::piped())
        .spawn()?
        .wait_with_output()
        .await?;
    let pid: u32 = String::from_utf8_lossy(&output.stdout)
        .trim()
        .parse()
        .map_err(io::Error::other)?;

    // The successor is no child of this process, so a pidfd must show its exit.
    let exited = || io::Error::other("it exited");
    let process =
        Pid::from_raw(pid.cast_signed()).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
    let process = process.ok_or_else(exited)?;

    // The successor is ready once it listens on the control socket.
    let began = Instant::now();
    while !ControlStream::connect(data)
        .await
        .is_ok_and(|stream| stream.peer_pid() == Some(pid))
    {
        let is_late = began.elapsed() > START_TIMEOUT;
        let mut watched = [PollFd::new(&process, PollFlags::IN)];
        // A pidfd becomes readable at the exit. With a zero timeout, `poll` does not block.
        let has_exited = poll(&mut watched, Some(&Timespec::default())) == Ok(1);
        if has_exited {
            let late = || {
                io::Error::other(format!(
                    "it was not ready within {} s",
                    START_TIMEOUT.as_secs()
                ))
            };
            return Err(if is_late { late() } else { exited() });
        }

        if is_late {
            pidfd_send_signal(&process, Signal::KILL).ok(); // the next poll shows the exit
        }
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }

    Ok(pid)
}
