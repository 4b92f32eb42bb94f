//! Steal time per processor: the column `steal` of `/proc/stat`. It is the time that a hypervisor
//! gave to other guests while this machine had work.
//!
//! Many short pauses do as much harm as a long one, but a thread that wakes periodically misses
//! them.

use crate::{PROCESSORS_MAX, TOGETHER};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Sampling interval. The kernel counts in hundredths of a second.
const EVERY: Duration = Duration::from_millis(100);
/// Number of readings kept: three hours.
const KEPT_MAX: usize = 100_000;

/// The cumulative steal time of each processor at one moment.
#[derive(Debug)]
struct Reading {
    at: Instant,
    stolen: Vec<Duration>,
}

#[derive(Debug, Default)]
pub(crate) struct StealHistory(Mutex<VecDeque<Reading>>);

impl StealHistory {
    /// Samples the steal time until `ends` is set.
    pub(crate) fn watch(&self, ends: &AtomicBool) {
        let tick = Duration::from_secs(1)
            / u32::try_from(rustix::param::clock_ticks_per_second()).unwrap_or(100);
        while !ends.load(Ordering::Relaxed) {
            let statistics = fs::read_to_string("/proc/stat").unwrap_or_default();
            self.note(Reading {
                at: Instant::now(),
                stolen: parse_steal_time(&statistics, tick),
            });
            thread::sleep(EVERY);
        }
    }

    fn note(&self, reading: Reading) {
        let mut readings = self.0.lock();
        if readings.len() >= KEPT_MAX {
            readings.pop_front();
        }
        readings.push_back(reading);
    }

    /// Returns the most steal time of one processor in any half second between `from` and `to`.
    pub(crate) fn most_lost(&self, from: Instant, to: Instant) -> Duration {
        let readings = self.0.lock();
        let meanwhile: Vec<_> = readings
            .iter()
            .filter(|reading| from <= reading.at + EVERY && reading.at <= to + EVERY)
            .collect();
        let lost_from = |first: usize| {
            let later = &meanwhile[first..];
            let first = meanwhile[first];
            let last = later
                .iter()
                .take_while(|reading| reading.at <= first.at + TOGETHER)
                .last()?;
            let lost = |(before, after): (&Duration, &Duration)| after.saturating_sub(*before);
            first.stolen.iter().zip(&last.stolen).map(lost).max()
        };

        (0..meanwhile.len())
            .filter_map(lost_from)
            .max()
            .unwrap_or_default()
    }
}

/// Parses each processor's steal time since boot, in the order of `/proc/stat`.
fn parse_steal_time(statistics: &str, tick: Duration) -> Vec<Duration> {
    let processors = statistics
        .lines()
        .filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "));
    let ticks = |line: &str| {
        line.split_whitespace()
            .nth(8)
            .and_then(|ticks| ticks.parse::<u32>().ok())
    };
    processors
        .take(PROCESSORS_MAX)
        .map(|line| tick * ticks(line).unwrap_or_default())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn parses_steal_time_per_processor() {
        let text = "cpu  9 9 9 9 9 9 9 12 0 0\n\
             cpu0 9 9 9 9 9 9 9 5 0 0\n\
             cpu1 9 9 9 9 9 9 9 7 0 0\n\
             intr 1 2\n";
        assert_eq!(parse_steal_time(text, MS(10)), [MS(50), MS(70)]);
        assert_eq!(
            parse_steal_time("cpu0 1 2 3\n", MS(10)),
            [Duration::ZERO],
            "an old kernel that keeps none"
        );
        let here = fs::read_to_string("/proc/stat").unwrap();
        assert!(!parse_steal_time(&here, MS(10)).is_empty());
    }

    #[test]
    fn steal_time_adds_up_within_half_a_second() {
        let account = StealHistory::default();
        let zero = Instant::now();
        for (turn, stolen) in [0, 10, 30, 60, 80, 90, 90, 90, 90, 300]
            .into_iter()
            .enumerate()
        {
            let at = zero + EVERY * u32::try_from(turn).unwrap();
            account.note(Reading {
                at,
                stolen: vec![Duration::ZERO, MS(stolen)],
            });
        }

        assert_eq!(account.most_lost(zero, zero + MS(500)), MS(90));
        assert_eq!(account.most_lost(zero + MS(600), zero + MS(650)), MS(0));
        assert_eq!(
            account.most_lost(zero, zero + MS(900)),
            MS(220),
            "from the fourth reading on"
        );
        assert_eq!(
            account.most_lost(zero + MS(2_000), zero + MS(3_000)),
            Duration::ZERO,
            "no line was read"
        );
    }
}
