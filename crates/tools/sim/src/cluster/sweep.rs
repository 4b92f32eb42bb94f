//! Runs many seeds, on one thread per core.

use super::run::Run;
use crate::violation::Violation;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// Minimum number of seeds in which every counted event must occur. With fewer, one may be missing by chance.
const SEEDS_FOR_EVERYTHING: u64 = 200;

/// The combined result of many seeds.
#[derive(Debug, Default)]
pub struct SweepReport {
    /// Number of seeds run.
    pub seeds: u64,
    /// Combined hash of all traces. It depends on the seeds, but not on thread scheduling.
    pub hash: u64,
    /// The summed event counters.
    pub counts: BTreeMap<&'static str, u64>,
    /// The seeds that broke a rule.
    pub violations: Vec<(u64, Violation)>,
}

impl SweepReport {
    /// Returns the events that should have occurred in this many seeds but did not.
    pub fn missing(&self) -> Vec<&'static str> {
        let never =
            self.counts.iter().filter(|(_, count)| **count == 0 && self.seeds >= SEEDS_FOR_EVERYTHING);
        never.map(|(what, _)| *what).collect()
    }
}

/// Runs these seeds. The callback gets the number of finished seeds.
pub fn sweep(seeds: Range<u64>, threads: usize, on_progress: &(dyn Fn(u64) + Sync)) -> SweepReport {
    let (next, last) = (AtomicU64::new(seeds.start), seeds.end);
    let found = Mutex::new(SweepReport::default());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= last {
                return;
            }
            let report = Run::of(seed).execute();
            let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
            found.seeds += 1;
            found.hash = found.hash.wrapping_add((report.hash ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15));
            found.violations.extend(report.violation.map(|violation| (seed, violation)));
            for (what, count) in report.counts {
                *found.counts.entry(what).or_default() += count;
            }
            on_progress(found.seeds);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(work);
        }
    });
    let mut found = found.into_inner().unwrap_or_else(PoisonError::into_inner);
    found.violations.sort_by_key(|(seed, _)| *seed);
    found
}
