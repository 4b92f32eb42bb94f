//! Watches a process until it exits.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::{AsFd, OwnedFd};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;

/// Interval between attempts to kill a process.
const KILL_RETRY_DELAY: Duration = Duration::from_millis(5);

/// The most descriptors and private pages of a process whose exit counts as quick.
const FEW_DESCRIPTORS: u64 = 256;
const FEW_PAGES: u64 = 16_384;

/// Fields of `proc_pid_stat(5)`.
const FLAGS: usize = 9;
const THREADS: usize = 20;
const START_TIME: usize = 22;
/// The flag of a thread that has left its last system call, and never returns to its program
/// (`include/linux/sched.h`).
const PF_EXITING: u64 = 4;

/// A process, identified by a pidfd, which is immune to PID reuse.
pub(super) struct Process {
    pub(super) pid: u32,
    /// Start time, in kernel ticks.
    pub(super) started: u64,
    pidfd: Arc<OwnedFd>,
    exited: CancellationToken,
}

impl Process {
    /// Returns the peer process of a Unix socket.
    pub(super) fn peer_of(stream: &UnixStream) -> io::Result<Self> {
        let pid = stream
            .peer_cred()?
            .pid()
            .and_then(Pid::from_raw)
            .ok_or(io::ErrorKind::NotFound)?;
        let process = Self::open(pid)?;

        // The PID may have been reused before the pidfd was opened. If the connection is still
        // open, the peer is alive and its PID was not reused.
        if poll_now(stream, PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR)? {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the process exited immediately",
            ));
        }

        Ok(process)
    }

    /// Returns the process with this PID and start time; `None` if it has exited.
    pub(super) fn recorded(pid: u32, started: u64) -> io::Result<Option<Self>> {
        let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
            return Ok(None);
        };
        match Self::open(pid) {
            Ok(process) if process.started == started => Ok(Some(process)),
            Ok(_) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_no_process(&error) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn open(pid: Pid) -> io::Result<Self> {
        let pidfd = Arc::new(pidfd_open(pid, PidfdFlags::empty())?);
        let started = start_time(pid)?;
        if poll_now(&pidfd, PollFlags::IN)? {
            // The process has exited, so the start time may belong to another one.
            return Err(io::ErrorKind::NotFound.into());
        }

        let exited = CancellationToken::new();
        let waits_for = Arc::clone(&pidfd);
        let exit_signal = exited.clone();

        // A dedicated thread, so that other work in this process cannot delay the notification.
        std::thread::Builder::new()
            .name("exit".to_owned())
            .spawn(move || {
                let mut polled = [PollFd::new(&waits_for, PollFlags::IN)];
                while poll(&mut polled, None) != Ok(1) {}
                exit_signal.cancel();
            })?;
        Ok(Self {
            pid: pid.as_raw_nonzero().get().unsigned_abs(),
            started,
            pidfd,
            exited,
        })
    }

    /// Completes when the process has exited. Sending a signal does not prove an exit.
    pub(super) async fn exited(&self) {
        self.exited.cancelled().await;
    }

    /// Whether no thread of the process will ever run its program again. The kernel may still be
    /// closing its sockets.
    pub(super) fn is_exiting(&self) -> bool {
        is_exiting(Path::new(&format!("/proc/{}", self.pid)))
    }

    /// Whether an exit would close the process's sockets almost immediately. False if that is
    /// unknown.
    pub(super) fn would_exit_quickly(&self) -> bool {
        let folder = PathBuf::from(format!("/proc/{}", self.pid));
        descriptors(&folder).is_some_and(|count| count <= FEW_DESCRIPTORS)
            && private_pages(&folder).is_some_and(|count| count <= FEW_PAGES)
    }

    /// Kills the process, retrying as needed. Completes when it has exited.
    pub(super) async fn kill(&self) {
        let mut failed = false;
        loop {
            match pidfd_send_signal(&self.pidfd, Signal::KILL) {
                Ok(()) | Err(rustix::io::Errno::SRCH) => return self.exited().await,
                Err(error) if !failed => {
                    tracing::error!(%error, "killing the node process failed; retrying");
                    failed = true;
                }
                Err(_) => {}
            }

            tokio::select! {
                () = self.exited() => return,
                () = tokio::time::sleep(KILL_RETRY_DELAY) => {}
            }
        }
    }
}

/// Polls without blocking, and returns whether any of the flags is set.
fn poll_now(what: &impl AsFd, flags: PollFlags) -> io::Result<bool> {
    let mut polled = [PollFd::new(what, flags)];
    poll(
        &mut polled,
        Some(&Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        }),
    )?;
    Ok(polled[0].revents().intersects(flags))
}

fn is_no_process(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}

fn is_exiting(process: &Path) -> bool {
    let has_flag =
        |thread: &Path| stat_field(thread, FLAGS).is_ok_and(|flags| flags & PF_EXITING != 0);
    if !has_flag(process) {
        return false;
    }

    let threads = std::fs::read_dir(process.join("task"))
        .into_iter()
        .flatten()
        .flatten();
    let exiting: BTreeSet<_> = threads
        .map(|thread| thread.path())
        .filter(|thread| has_flag(thread))
        .collect();

    // A list can miss threads while others end. These threads exist before and after the count, so
    // it has no other.
    stat_field(process, THREADS).is_ok_and(|count| count == exiting.len() as u64)
        && exiting.iter().all(|thread| has_flag(thread))
}

/// Returns the number of open descriptors; `None` before Linux 6.2.
fn descriptors(process: &Path) -> Option<u64> {
    let count = std::fs::metadata(process.join("fd")).ok()?.len();
    (count > 0).then_some(count)
}

/// Returns the resident pages that belong to no file (`proc_pid_statm(5)`).
fn private_pages(process: &Path) -> Option<u64> {
    let statm = std::fs::read_to_string(process.join("statm")).ok()?;
    let mut fields = statm.split_ascii_whitespace().skip(1);
    let resident: u64 = fields.next()?.parse().ok()?;
    let shared: u64 = fields.next()?.parse().ok()?;
    Some(resident.saturating_sub(shared))
}

fn start_time(pid: Pid) -> io::Result<u64> {
    stat_field(
        Path::new(&format!("/proc/{}", pid.as_raw_nonzero())),
        START_TIME,
    )
}

/// Reads a number from `stat` in a folder of `/proc`. The name in field 2 may contain parentheses.
fn stat_field(folder: &Path, number: usize) -> io::Result<u64> {
    let stat = std::fs::read(folder.join("stat"))?;
    let stat = String::from_utf8_lossy(&stat);
    let field = stat
        .rsplit_once(')')
        .and_then(|(_, rest)| rest.split_ascii_whitespace().nth(number - 3));
    field
        .and_then(|field| field.parse().ok())
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_test_support::passed_in_own_process;

    #[tokio::test]
    async fn a_reused_pid_is_not_the_recorded_process() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let pid = Pid::from_child(&child);
        let started = start_time(pid).unwrap();
        let number = pid.as_raw_nonzero().get().unsigned_abs();
        assert!(
            Process::recorded(number, started + 1).unwrap().is_none(),
            "a later process of that number"
        );

        let process = Process::recorded(number, started).unwrap().unwrap();
        assert_eq!((process.pid, process.started), (number, started));
        assert!(!process.is_exiting());

        pidfd_send_signal(&process.pidfd, Signal::STOP).unwrap();
        assert!(!process.is_exiting(), "a frozen process may continue");
        process.kill().await;
        assert!(process.is_exiting());
        child.wait().unwrap();
        assert!(Process::recorded(number, started).unwrap().is_none());
    }

    #[test]
    fn many_descriptors_or_much_memory_make_an_exit_slow() {
        if passed_in_own_process() {
            return;
        }
        let process = Process::open(rustix::process::getpid()).unwrap();
        let are_descriptors_counted = descriptors(Path::new("/proc/self")).is_some();
        assert_eq!(process.would_exit_quickly(), are_descriptors_counted);

        let open = |_| std::fs::File::open("/dev/null").unwrap();
        let files: Vec<_> = (0..FEW_DESCRIPTORS).map(open).collect();
        assert!(!process.would_exit_quickly());
        drop(files);

        let bytes = FEW_PAGES as usize * rustix::param::page_size();
        let memory = std::hint::black_box(vec![1_u8; bytes]);
        assert!(!process.would_exit_quickly());
        drop(memory);
    }

    #[test]
    fn a_running_or_unlisted_thread_disproves_the_exit() {
        let with_threads = |count: u32, listed: &[u64]| {
            let process = tempfile::tempdir().unwrap();
            let stat =
                |flags| format!("7 (a) b) Z 1 7 7 0 -1 {flags} 0 0 0 0 0 0 0 0 20 0 {count} 0 99");
            std::fs::write(process.path().join("stat"), stat(listed[0])).unwrap();
            for (number, flags) in listed.iter().enumerate() {
                let thread = process.path().join(format!("task/{number}"));
                std::fs::create_dir_all(&thread).unwrap();
                std::fs::write(thread.join("stat"), stat(*flags)).unwrap();
            }
            is_exiting(process.path())
        };
        assert!(with_threads(2, &[PF_EXITING; 2]));
        assert!(!with_threads(2, &[PF_EXITING, 0x40]));
        assert!(!with_threads(3, &[PF_EXITING; 2]));
    }

    #[tokio::test]
    async fn a_closed_connection_identifies_no_process() {
        if passed_in_own_process() {
            return;
        }
        let (ours, theirs) = UnixStream::pair().unwrap();
        assert_eq!(Process::peer_of(&ours).unwrap().pid, std::process::id());
        drop(theirs);
        assert!(Process::peer_of(&ours).is_err());
    }
}
