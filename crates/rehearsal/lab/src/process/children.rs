//! Child processes in one group, and the reaper that kills the group when the runner exits.

use super::ProcessError;
use parking_lot::Mutex;
use rustix::process::{
    Pid, Signal, getpriority_process, kill_process, kill_process_group, setpriority_process,
};
use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;
use twinsite_drill::process_name::ProcessName;

/// Timeout for a killed process to exit.
const DEATH_TIMEOUT: Duration = Duration::from_secs(10);
/// How much of a log is shown when its process has failed, in bytes.
const TAIL_BYTES: usize = 2_000;

/// The PIDs of the running processes, for code that reads the kernel's tables.
#[derive(Debug, Clone, Default)]
pub struct PidTable(Arc<Mutex<BTreeMap<ProcessName, u32>>>);

impl PidTable {
    fn change(&self, change: impl FnOnce(&mut BTreeMap<ProcessName, u32>)) {
        change(&mut self.0.lock());
    }

    /// All running processes.
    pub fn all(&self) -> Vec<(ProcessName, u32)> {
        let table = self.0.lock();
        table
            .iter()
            .map(|(name, pid)| (name.clone(), *pid))
            .collect()
    }

    /// Returns a running process's PID.
    pub fn of(&self, process: &ProcessName) -> Option<u32> {
        self.0.lock().get(process).copied()
    }

    /// Registers a process. For backends that start processes in other ways.
    pub fn insert(&self, name: ProcessName, pid: u32) {
        self.change(|table| {
            table.insert(name, pid);
        });
    }
}

#[derive(Debug)]
struct RunningChild {
    child: Child,
    log: PathBuf,
    /// Kept open, because the process exits when it is closed.
    #[cfg_attr(not(test), allow(dead_code))]
    stdin: Option<ChildStdin>,
    /// Time since which the process has run without interruption; `None` while it is frozen.
    since: Option<Instant>,
    /// Whether the process was frozen or killed on purpose. A guardian may kill a node that was
    /// frozen.
    may_be_killed: bool,
    /// Whether its exit has been judged.
    is_exit_noted: bool,
}

impl RunningChild {
    fn new(mut child: Child, log: &Path) -> Self {
        let stdin = child.stdin.take();
        Self {
            child,
            log: log.to_owned(),
            stdin,
            since: Some(Instant::now()),
            may_be_killed: false,
            is_exit_noted: false,
        }
    }

    fn pid(&self) -> Option<Pid> {
        self.child
            .id()
            .and_then(|id| Pid::from_raw(i32::try_from(id).ok()?))
    }
}

/// The processes of a cluster.
#[derive(Debug)]
pub struct Children {
    reaper: RunningChild,
    group: Pid,
    running: BTreeMap<ProcessName, RunningChild>,
    pids: PidTable,
    /// The last unordered exit of each process.
    unordered_exits: BTreeMap<ProcessName, ExitStatus>,
}

impl Children {
    /// Starts the reaper, and with it the group.
    pub fn new() -> io::Result<Self> {
        let mut command = Command::new("/bin/sh");
        // `kill 0` means the whole group, the shell included; frozen members too.
        command.args(["-c", "cat >/dev/null 2>&1; kill -KILL 0"]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0);

        let reaper = RunningChild::new(command.spawn()?, Path::new(""));
        let group = reaper
            .pid()
            .ok_or_else(|| io::Error::other("the reaper exited immediately"))?;
        Ok(Self {
            reaper,
            group,
            running: BTreeMap::new(),
            pids: PidTable::default(),
            unordered_exits: BTreeMap::new(),
        })
    }

    /// Process ids of the running children.
    pub fn pids(&self) -> &PidTable {
        &self.pids
    }

    /// Starts a process whose output is appended to `log`. With `with_stdin`, its standard input is
    /// a pipe that closes when the runner exits.
    pub fn spawn(
        &mut self,
        name: &ProcessName,
        mut command: Command,
        log: &Path,
        with_stdin: bool,
    ) -> Result<(), ProcessError> {
        let program = command
            .as_std()
            .get_program()
            .to_string_lossy()
            .into_owned();
        let failed = |source| ProcessError::Spawn {
            process: name.clone(),
            program,
            source,
        };
        let output = fs::OpenOptions::new().create(true).append(true).open(log);
        let spawned = output.and_then(|output| {
            command.stdin(if with_stdin {
                Stdio::piped()
            } else {
                Stdio::null()
            });
            command.stdout(output.try_clone()?).stderr(output);
            command
                .process_group(self.group.as_raw_nonzero().get())
                .kill_on_drop(true);
            command.spawn()
        });
        let child = spawned.map_err(failed)?;
        if let Some(pid) = child.id() {
            self.pids.insert(name.clone(), pid);
        }

        self.note_exits();
        self.running
            .insert(name.clone(), RunningChild::new(child, log));
        Ok(())
    }

    /// Whether the process runs (or is frozen).
    pub fn runs(&mut self, name: &ProcessName) -> bool {
        self.running
            .get_mut(name)
            .is_some_and(|running| matches!(running.child.try_wait(), Ok(None)))
    }

    /// Returns how long a process has run without interruption, or `None` if it is dead or frozen.
    pub(super) fn age(&mut self, name: &ProcessName) -> Option<Duration> {
        if !self.runs(name) {
            return None;
        }
        self.running.get(name)?.since.map(|since| since.elapsed())
    }

    /// Returns an error for the first process that exited on its own, if any.
    pub(super) fn ended(&mut self) -> Option<ProcessError> {
        self.running.iter_mut().find_map(|(name, running)| {
            let status = running.child.try_wait().ok()??;
            Some(ProcessError::Ended {
                process: name.clone(),
                status: status.to_string(),
                log: running.log.clone(),
                tail: tail(&running.log),
            })
        })
    }

    /// Returns all processes that exited on their own, with their exit statuses.
    pub(super) fn exited_processes(&mut self) -> Vec<(ProcessName, ExitStatus)> {
        let ended = |(name, running): (&ProcessName, &mut RunningChild)| {
            let status = running.child.try_wait().ok()??;
            Some((name.clone(), status))
        };
        self.running.iter_mut().filter_map(ended).collect()
    }

    /// Returns the exits since the last call that no signal of the runner explains, also of
    /// restarted processes.
    pub(super) fn take_unordered_exits(&mut self) -> BTreeMap<ProcessName, ExitStatus> {
        self.note_exits();
        std::mem::take(&mut self.unordered_exits)
    }

    fn note_exits(&mut self) {
        for (name, running) in self
            .running
            .iter_mut()
            .filter(|(_, running)| !running.is_exit_noted)
        {
            let Ok(Some(status)) = running.child.try_wait() else {
                continue;
            };
            running.is_exit_noted = true;

            let was_killed = status.signal() == Some(Signal::KILL.as_raw());
            if !(was_killed && running.may_be_killed) {
                self.unordered_exits.insert(name.clone(), status);
            }
        }
    }

    /// Sets the nice value of a new process and its later threads, relative to that of this thread.
    /// Has no effect without the permission.
    pub(super) fn change_nice(&self, name: &ProcessName, step: i32) {
        if let Some(pid) = self.running.get(name).and_then(RunningChild::pid) {
            getpriority_process(None)
                .and_then(|own| setpriority_process(Some(pid), own + step))
                .ok();
        }
    }

    /// Sends a signal. Has no effect on a process that has exited.
    pub fn signal(&mut self, name: &ProcessName, signal: Signal) -> Result<(), ProcessError> {
        self.note_exits();

        let running = self
            .running
            .get_mut(name)
            .ok_or_else(|| ProcessError::Unknown(name.clone()))?;
        let Some(pid) = running.pid() else {
            return Ok(());
        };
        running.may_be_killed |= matches!(signal, Signal::STOP | Signal::KILL);
        match signal {
            Signal::STOP => running.since = None,
            Signal::CONT => running.since = running.since.or_else(|| Some(Instant::now())),
            _ => {}
        }
        // The child is not reaped yet, so its PID cannot have been reused.
        kill_process(pid, signal).map_err(|error| failed(name, error.into()))
    }

    /// Kills a process and waits for it to exit.
    pub async fn kill(&mut self, name: &ProcessName) -> Result<(), ProcessError> {
        self.end(name, Signal::KILL, DEATH_TIMEOUT).await.map(drop)
    }

    /// Sends a signal and waits for the process to exit. Kills it if that takes longer than
    /// `timeout`. Returns the exit status.
    pub(super) async fn end(
        &mut self,
        name: &ProcessName,
        signal: Signal,
        timeout: Duration,
    ) -> Result<Option<ExitStatus>, ProcessError> {
        if !self.running.contains_key(name) {
            return Ok(None);
        }

        self.signal(name, signal)?;
        let Some(mut running) = self.running.remove(name) else {
            return Ok(None);
        };

        let waited = tokio::time::timeout(timeout, running.child.wait()).await;
        self.pids.change(|table| {
            table.remove(name);
        });

        if let Ok(status) = waited {
            status.map(Some).map_err(|source| failed(name, source))
        } else {
            running
                .child
                .start_kill()
                .map_err(|source| failed(name, source))?;
            running
                .child
                .wait()
                .await
                .map(Some)
                .map_err(|source| failed(name, source))
        }
    }

    /// Kills all processes, including the reaper.
    pub async fn end_all(&mut self) {
        // An error means that the group is gone already.
        kill_process_group(self.group, Signal::KILL).ok();
        for running in self.running.values_mut().chain([&mut self.reaper]) {
            timeout(DEATH_TIMEOUT, running.child.wait()).await.ok();
        }
        self.running.clear();
        self.pids.change(BTreeMap::clear);
    }

    /// Closes the reaper's standard input, as the runner's death would.
    #[cfg(test)]
    pub(super) fn close_reaper_input(&mut self) {
        self.reaper.stdin = None;
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        kill_process_group(self.group, Signal::KILL).ok();
    }
}

fn failed(name: &ProcessName, source: io::Error) -> ProcessError {
    ProcessError::Signal {
        process: name.clone(),
        source,
    }
}

fn tail(log: &Path) -> String {
    let text = fs::read(log).unwrap_or_default();
    let start = text.len().saturating_sub(TAIL_BYTES);
    String::from_utf8_lossy(&text[start..])
        .trim_end()
        .to_owned()
}
