#![doc = include_str!("../OVERVIEW.md")]

mod cpu_idle;
mod priority;
mod steal_time;

pub use cpu_idle::CpuIdleInhibitor;
pub use priority::{Scheduling, raise_thread_priority};

use parking_lot::Mutex;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use steal_time::StealHistory;

/// Stall time within half a second that disturbs a measurement in milliseconds.
pub const DISTURBS: Duration = Duration::from_millis(100);

/// Window in which stalls add up. A 25 ms heartbeat with a 120 ms timeout fails from three short
/// stalls as from one long one.
const TOGETHER: Duration = Duration::from_millis(500);

/// Wake-up interval of the monitoring threads.
const EVERY: Duration = Duration::from_millis(5);
/// Shortest recorded stall. Shorter delays are normal for a busy scheduler.
const KEPT: Duration = Duration::from_millis(20);
/// Maximum number of recorded stalls. At this limit the older half is dropped.
const KEPT_MAX: usize = 100_000;
/// Maximum number of monitored processors. On larger machines they serve as a sample.
const PROCESSORS_MAX: usize = 16;

/// A period in which a processor did not run a thread that was due.
#[derive(Debug)]
struct Stall {
    processor: usize,
    /// When the thread should have woken.
    from: Instant,
    /// When it woke.
    to: Instant,
}

impl Stall {
    fn length(&self) -> Duration {
        self.to.saturating_duration_since(self.from)
    }

    fn overlaps(&self, from: Instant, to: Instant) -> bool {
        self.from <= to && from <= self.to
    }
}

/// Records the machine's stalls until it is dropped.
#[derive(Debug)]
pub struct StallMonitor {
    stalls: Arc<Mutex<Vec<Stall>>>,
    stolen: Arc<StealHistory>,
    ends: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl StallMonitor {
    pub fn start() -> std::io::Result<Self> {
        let allowed = sched_getaffinity(None)?;
        let processors = (0..CpuSet::MAX_CPU).filter(|processor| allowed.is_set(*processor));
        let mut pulse = Self {
            stalls: Arc::default(),
            stolen: Arc::default(),
            ends: Arc::default(),
            threads: Vec::new(),
        };

        for processor in processors.take(PROCESSORS_MAX) {
            let stalls = Arc::clone(&pulse.stalls);
            let ends = Arc::clone(&pulse.ends);
            let beat = thread::Builder::new().name("pulse".to_owned());
            pulse
                .threads
                .push(beat.spawn(move || monitor_processor(processor, &stalls, &ends))?);
        }

        let stolen = Arc::clone(&pulse.stolen);
        let ends = Arc::clone(&pulse.ends);
        let reader = thread::Builder::new().name("stolen".to_owned());
        pulse
            .threads
            .push(reader.spawn(move || stolen.watch(&ends))?);
        Ok(pulse)
    }

    /// Returns the most stall time of one processor in any half second between `from` and `to`. A
    /// single longer stall counts in full. Stalls below 20 ms are ignored, unless the kernel's
    /// steal time in half a second adds up to that.
    pub fn most_lost(&self, from: Instant, to: Instant) -> Duration {
        let stalls = self.stalls.lock();
        let mut meanwhile: Vec<_> = stalls
            .iter()
            .filter(|stall| stall.overlaps(from, to))
            .collect();
        meanwhile.sort_unstable_by_key(|stall| stall.from);

        let lost_from = |first: usize| {
            let later = &meanwhile[first..];
            let first = meanwhile[first];
            let together = later
                .iter()
                .take_while(|stall| stall.from < first.from + TOGETHER);
            together
                .filter(|stall| stall.processor == first.processor)
                .map(|stall| stall.length())
                .sum()
        };

        let stood: Duration = (0..meanwhile.len())
            .map(lost_from)
            .max()
            .unwrap_or_default();
        let stolen = self.stolen.most_lost(from, to);
        stood.max(if stolen < KEPT {
            Duration::ZERO
        } else {
            stolen
        })
    }
}

impl Drop for StallMonitor {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A panic in a monitoring thread is ignored.
            thread.join().ok();
        }
    }
}

fn monitor_processor(processor: usize, stalls: &Mutex<Vec<Stall>>, ends: &AtomicBool) {
    let mut only = CpuSet::new();
    only.set(processor);

    // If pinning is not allowed, the thread monitors the processor that it happens to run on.
    sched_setaffinity(None, &only).ok();
    while !ends.load(Ordering::Relaxed) {
        let due = Instant::now() + EVERY;
        thread::sleep(EVERY);
        let stall = Stall {
            processor,
            from: due,
            to: Instant::now(),
        };
        if stall.length() >= KEPT {
            let mut stalls = stalls.lock();
            if stalls.len() >= KEPT_MAX {
                stalls.drain(..KEPT_MAX / 2);
            }
            stalls.push(stall);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn most_lost(stalls: &[(usize, u64, u64)], from: u64, to: u64) -> u128 {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let stall = |&(processor, from, to)| Stall {
            processor,
            from: at(from),
            to: at(to),
        };
        let pulse = StallMonitor {
            stalls: Arc::default(),
            stolen: Arc::default(),
            ends: Arc::default(),
            threads: Vec::new(),
        };
        *pulse.stalls.lock() = stalls.iter().map(stall).collect();
        pulse.most_lost(at(from), at(to)).as_millis()
    }

    #[test]
    fn finds_the_longest_stall_in_a_period() {
        let stalls = [(0, 100, 250), (1, 600, 630), (0, 1_500, 2_500)];
        assert_eq!(most_lost(&stalls, 0, 1_200), 150);
        assert_eq!(most_lost(&stalls, 300, 1_200), 30);
        assert_eq!(most_lost(&stalls, 700, 1_200), 0);
        assert_eq!(
            most_lost(&stalls, 1_600, 1_700),
            1_000,
            "it reaches into it"
        );
    }

    #[test]
    fn short_stalls_of_a_processor_add_up_within_half_a_second() {
        let stalls = [
            (0, 100, 140),
            (1, 110, 170),
            (0, 300, 345),
            (0, 590, 620),
            (0, 700, 750),
        ];
        assert_eq!(
            most_lost(&stalls, 0, 1_000),
            45 + 30 + 50,
            "from the second on"
        );
        assert_eq!(most_lost(&stalls, 0, 650), 40 + 45 + 30);
        assert_eq!(most_lost(&stalls, 0, 200), 60, "the other one's");
    }

    #[test]
    fn dropping_the_monitor_stops_its_threads() {
        let pulse = StallMonitor::start().unwrap();
        assert!(!pulse.threads.is_empty());
        let stalls = Arc::clone(&pulse.stalls);
        drop(pulse);
        assert_eq!(Arc::strong_count(&stalls), 1, "its threads are gone");
    }
}
