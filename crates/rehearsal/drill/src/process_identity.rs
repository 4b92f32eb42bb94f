//! Identifies a process and checks whether it is still running. PIDs are reused, but the pair of
//! PID and start time is not.

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::time::{Duration, Instant};

/// Interval between checks whether a process has exited.
pub const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The identity of a process: its PID and start time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProcessIdentity {
    pub pid: u32,
    /// Start time in kernel ticks since boot (`starttime` in proc(5)).
    pub started: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessState {
    /// The process is running or sleeping.
    Running,
    /// The process is stopped.
    Frozen,
    /// The process has exited or never started.
    Gone,
}

impl ProcessState {
    /// Returns the display name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Frozen => "frozen",
            Self::Gone => "gone",
        }
    }

    /// Returns the current state of the process with this PID.
    pub fn of(pid: u32) -> Self {
        fs::read_to_string(format!("/proc/{pid}/stat")).map_or(Self::Gone, |stat| parse(&stat).0)
    }
}

impl ProcessIdentity {
    /// Returns the identity of this process.
    pub fn own() -> io::Result<Self> {
        Self::of(std::process::id())
            .ok_or_else(|| io::Error::other("/proc does not show this process"))
    }

    /// Returns the process that has this PID now, if any. A zombie does not count.
    pub fn of(pid: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (state, started) = parse(&stat);
        (state != ProcessState::Gone).then_some(Self {
            pid,
            started: started?,
        })
    }

    /// Sends a signal unless the process has exited. Uses a pidfd, because the PID may have been
    /// reused.
    pub fn signal(self, signal: Signal) -> io::Result<()> {
        let number = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let Some(number) = number else { return Ok(()) };
        match pidfd_open(number, PidfdFlags::empty()) {
            Ok(process) if self.is_alive() => match pidfd_send_signal(&process, signal) {
                Err(Errno::SRCH) => Ok(()),
                sent => Ok(sent?),
            },
            Ok(_) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for the process to exit. Returns false on timeout.
    pub fn wait(self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while self.is_alive() {
            if Instant::now() > deadline {
                return false;
            }
            std::thread::sleep(LOOK_EVERY);
        }
        true
    }

    /// Whether the process still exists.
    pub fn is_alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }
}

/// Parses the state and start time from `/proc/PID/stat`. The line contains the program's name,
/// which may have any characters.
fn parse(stat: &str) -> (ProcessState, Option<u64>) {
    let mut fields = stat
        .rsplit_once(") ")
        .map_or("", |(_, rest)| rest)
        .split(' ');
    let state = match fields.next().unwrap_or_default() {
        "T" | "t" => ProcessState::Frozen,
        "" | "Z" | "X" | "x" => ProcessState::Gone,
        _ => ProcessState::Running,
    };

    // The state is the third field, and the start time the twenty-second.
    (
        state,
        fields.nth(18).and_then(|started| started.parse().ok()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_reused_pid_is_another_process() {
        let own = ProcessIdentity::own().unwrap();
        assert!(own.is_alive());
        assert!(
            !ProcessIdentity {
                started: own.started + 1,
                ..own
            }
            .is_alive()
        );
    }

    #[test]
    fn a_zombie_is_not_alive() {
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        let identity = ProcessIdentity::of(child.id()).unwrap();
        identity.signal(Signal::KILL).unwrap();
        assert!(identity.wait(Duration::from_secs(10)));
        assert!(
            fs::exists(format!("/proc/{}", identity.pid)).unwrap(),
            "its parent has not asked yet"
        );
        assert_eq!(ProcessState::of(identity.pid), ProcessState::Gone);
        child.wait().unwrap();
        identity.signal(Signal::KILL).unwrap();
    }

    #[test]
    fn odd_program_names_do_not_break_the_parser() {
        let stat = "7 (a) b) T 1 7 7 0 -1 4194304 1 0 0 0 0 0 0 0 20 0 1 0 4711 0 0";
        assert_eq!(parse(stat), (ProcessState::Frozen, Some(4_711)));
        assert_eq!(parse("nonsense"), (ProcessState::Gone, None));
    }
}
