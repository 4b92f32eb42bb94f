//! The processor time of a proxy, by kind of thread and by mode.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Longest wait for a proxy to finish its work.
const REST_TIMEOUT: Duration = Duration::from_millis(500);

/// The counters of all threads of a proxy at one moment.
pub(crate) struct ThreadCounters(BTreeMap<PathBuf, Thread>);

#[derive(Clone, Copy, Default)]
struct Thread {
    is_worker: bool,
    is_running: bool,
    time: Duration,
    user_ticks: u64,
    system_ticks: u64,
}

impl ThreadCounters {
    /// Waits until no worker runs, because the counter of a running thread is up to a tick old.
    /// A worker is a thread whose name has this prefix.
    pub(crate) fn at_rest(processes: &BTreeSet<u32>, worker_prefix: &str) -> Self {
        let began = Instant::now();
        loop {
            let this = Self::read(processes, worker_prefix);
            let is_busy = this.0.values().any(|it| it.is_worker && it.is_running);
            if !is_busy || began.elapsed() > REST_TIMEOUT {
                return this;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn read(processes: &BTreeSet<u32>, worker_prefix: &str) -> Self {
        let read = |folder: &Path| {
            let stat = fs::read_to_string(folder.join("stat")).ok()?;
            let schedstat = fs::read_to_string(folder.join("schedstat")).ok()?;
            Thread::parse(&stat, &schedstat, worker_prefix)
        };

        let threads = processes
            .iter()
            .filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok())
            .flatten()
            .flatten()
            .filter_map(|entry| Some((entry.path(), read(&entry.path())?)));
        Self(threads.collect())
    }
}

impl Thread {
    /// See `proc_pid_stat(5)`. The name may contain any character.
    fn parse(stat: &str, schedstat: &str, worker_prefix: &str) -> Option<Self> {
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        let mut fields = fields.split_whitespace();
        let nanoseconds = schedstat.split_whitespace().next()?.parse().ok()?;
        Some(Self {
            is_worker: name.starts_with(worker_prefix),
            is_running: fields.next()? == "R",
            time: Duration::from_nanos(nanoseconds),
            user_ticks: fields.nth(10)?.parse().ok()?,
            system_ticks: fields.next()?.parse().ok()?,
        })
    }
}

/// The processor time of a proxy in some periods.
#[derive(Default)]
pub(crate) struct ProxyTime {
    workers: Duration,
    user_ticks: u64,
    system_ticks: u64,
    pub(crate) other_threads: Duration,
}

impl ProxyTime {
    /// Adds the period between two readings. Returns the time of all threads in that period.
    pub(crate) fn add(&mut self, before: &ThreadCounters, after: &ThreadCounters) -> Duration {
        let mut total = Duration::ZERO;
        for (id, thread) in &after.0 {
            let earlier = before.0.get(id).copied().unwrap_or_default();
            let time = thread.time.saturating_sub(earlier.time);
            total += time;

            if thread.is_worker {
                self.workers += time;
                self.user_ticks += thread.user_ticks.saturating_sub(earlier.user_ticks);
                self.system_ticks += thread.system_ticks.saturating_sub(earlier.system_ticks);
            } else {
                self.other_threads += time;
            }
        }
        total
    }

    pub(crate) fn total(&self) -> Duration {
        self.workers + self.other_threads
    }

    /// Returns the workers' time in user mode. The kernel only samples the mode, so the ticks
    /// divide the exact time.
    pub(crate) fn user(&self) -> Duration {
        let ticks = (self.user_ticks + self.system_ticks).max(1);
        self.workers.mul_f64(self.user_ticks as f64 / ticks as f64)
    }

    pub(crate) fn system(&self) -> Duration {
        self.workers.saturating_sub(self.user())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each thread has a name, its seconds, and its ticks in user and in system mode.
    fn counters(threads: &[(&str, u32, u32, u32)]) -> ThreadCounters {
        let threads = threads.iter().map(|(name, seconds, user, system)| {
            let stat = format!("7 ({name}) S 1 7 7 0 -1 64 90 0 0 0 {user} {system} 0 0 20");
            let thread = Thread::parse(&stat, &format!("{seconds}000000000 5 6"), "proxy-");
            (PathBuf::from(name), thread.unwrap())
        });
        ThreadCounters(threads.collect())
    }

    #[test]
    fn time_is_divided_although_threads_begin_and_end() {
        let before = counters(&[("proxy-0", 1, 5, 5), ("ended", 50, 9, 9)]);
        let after = counters(&[("proxy-0", 9, 6, 8), ("new (a) b", 3, 70, 0)]);

        let mut time = ProxyTime::default();
        assert_eq!(time.add(&before, &after).as_secs(), 11);
        let parts = [time.user(), time.system(), time.other_threads];
        assert_eq!(parts.map(|part| part.as_secs()), [2, 6, 3]);
    }
}
