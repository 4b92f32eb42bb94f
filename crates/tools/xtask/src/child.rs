//! Runs a child process with a deadline.

use crate::error::{TaskError, describe};
use crate::folders::offer_to;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, Read, Seek};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

/// Time that a child gets after SIGTERM, in which a drill removes its lab.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between checks for the child's exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits for a program's exit. After `limit`, ends it together with the processes that it started.
pub fn status(command: &mut Command, limit: Duration) -> Result<ExitStatus, TaskError> {
    let program = describe(command);
    let failed = |source| TaskError::Start {
        program: program.clone(),
        source,
    };
    offer_to(command);

    // The child stays in this process group, so that Ctrl-C reaches it.
    let mut child = command.stdin(Stdio::null()).spawn().map_err(failed)?;
    if let Some(status) = wait(&mut child, limit).map_err(failed)? {
        return Ok(status);
    }

    let pid = Pid::from_child(&child);
    let others = descendants(pid);
    kill_process(pid, Signal::TERM).ok();
    wait(&mut child, CLEANUP_TIMEOUT).map_err(failed)?;
    child.kill().map_err(failed)?;
    for other in others {
        kill_process(other, Signal::KILL).ok();
    }
    wait(&mut child, CLEANUP_TIMEOUT).map_err(failed)?;
    Err(TaskError::TimedOut { program, limit })
}

/// Like [`status`], and also returns the standard output.
pub fn capture(command: &mut Command, limit: Duration) -> Result<(ExitStatus, Vec<u8>), TaskError> {
    let failed = |source| TaskError::File {
        path: std::env::temp_dir(),
        source,
    };

    // A pipe would have no end while a leftover process holds it.
    let mut file = tempfile::tempfile().map_err(failed)?;
    let status = status(command.stdout(file.try_clone().map_err(failed)?), limit)?;
    let mut printed = Vec::new();
    file.rewind()
        .and_then(|()| file.read_to_end(&mut printed))
        .map_err(failed)?;
    Ok((status, printed))
}

fn wait(child: &mut Child, limit: Duration) -> io::Result<Option<ExitStatus>> {
    let began = Instant::now();
    loop {
        let status = child.try_wait()?;
        if status.is_some() || began.elapsed() >= limit {
            return Ok(status);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Lists each parent before its children, so that no shell goes on after the end of its child.
fn descendants(parent: Pid) -> Vec<Pid> {
    let line = format!("\nPPid:\t{}\n", parent.as_raw_nonzero());
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter(|entry| {
            fs::read_to_string(entry.path().join("status")).is_ok_and(|text| text.contains(&line))
        })
        .filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
        .flat_map(|child| [child].into_iter().chain(descendants(child)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadline_also_ends_a_detached_process() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut command = Command::new("sh");
        command
            .args([
                "-c",
                "setsid sh -c 'echo started; sleep 30; echo survived' & wait",
            ])
            .stdout(writer);

        let error = status(&mut command, Duration::from_secs(2)).unwrap_err();
        assert!(matches!(error, TaskError::TimedOut { .. }), "{error}");
        drop(command);
        assert_eq!(io::read_to_string(&mut reader).unwrap(), "started\n");
    }

    #[test]
    fn output_and_exit_code_are_returned() {
        let ended = capture(
            Command::new("sh").args(["-c", "echo text; exit 5"]),
            Duration::from_mins(1),
        );
        assert_eq!(
            ended.map(|(status, text)| (status.code(), text)).unwrap(),
            (Some(5), b"text\n".into())
        );
    }
}
