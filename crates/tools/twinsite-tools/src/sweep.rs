//! Runs many seeds side by side, within limits of real time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};
use twinsite_sim::Violation;
use twinsite_sim::cluster::SeedReport;

/// Minimum number of seeds in which every counted event must occur. With fewer, one may be missing
/// by chance.
const SEEDS_FOR_EVERYTHING: u64 = 200;

/// The combined result of many seeds.
#[derive(Debug, Default)]
pub struct SweepReport {
    /// Number of seeds that were started. They follow each other without a gap.
    pub seeds: u64,
    /// Combined hash of all traces. It depends on the seeds, but not on thread scheduling.
    pub hash: u64,
    /// The summed event counters.
    pub counts: BTreeMap<&'static str, u64>,
    /// The seeds that broke a rule.
    pub violations: Vec<(u64, Violation)>,
    /// The seeds that did not end in time.
    pub unfinished: Vec<u64>,
}

impl SweepReport {
    /// Returns the events that should have occurred in this many seeds but did not.
    pub fn missing(&self) -> Vec<&'static str> {
        let never = self
            .counts
            .iter()
            .filter(|(_, count)| **count == 0 && self.seeds >= SEEDS_FOR_EVERYTHING);
        never.map(|(what, _)| *what).collect()
    }

    fn add(&mut self, seed: u64, report: SeedReport) {
        self.hash = self
            .hash
            .wrapping_add((report.hash ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        self.violations
            .extend(report.violation.map(|violation| (seed, violation)));
        for (what, count) in report.counts {
            *self.counts.entry(what).or_default() += count;
        }
    }
}

/// The seeds to run, and their limits.
pub struct Sweep {
    pub seeds: Range<u64>,
    pub threads: usize,
    /// Time after which no further seed starts.
    pub budget: Duration,
    /// Time after which a seed counts as unfinished.
    pub seed_timeout: Duration,
}

impl Sweep {
    /// Runs the seeds. `on_result` gets each report immediately, or `None` for a seed that does not
    /// end.
    ///
    /// No seed starts after an unfinished one, because its thread cannot be stopped and may fill
    /// the memory.
    pub fn run(
        mut self,
        execute: fn(u64) -> SeedReport,
        mut on_result: impl FnMut(u64, Option<&SeedReport>),
    ) -> SweepReport {
        let began = Instant::now();
        let (sender, reports) = channel();
        let mut found = SweepReport::default();

        let mut running = BTreeMap::new();
        loop {
            while running.len() < self.threads.max(1)
                && found.unfinished.is_empty()
                && (found.seeds == 0 || began.elapsed() < self.budget)
                && let Some(seed) = self.seeds.next()
            {
                let sender = sender.clone();
                thread::spawn(move || sender.send((seed, execute(seed))).ok());
                running.insert(seed, Instant::now());
                found.seeds += 1;
            }

            let Some((&oldest, started)) = running.first_key_value() else {
                break;
            };

            match reports.recv_timeout(self.seed_timeout.saturating_sub(started.elapsed())) {
                Ok((seed, report)) => {
                    running.remove(&seed);
                    on_result(seed, Some(&report));
                    found.add(seed, report);
                }
                Err(_) => {
                    running.remove(&oldest);
                    on_result(oldest, None);
                    found.unfinished.push(oldest);
                }
            }
        }

        found.violations.sort_by_key(|(seed, _)| *seed);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_sim::Rule;

    /// Seed 2 breaks a rule, and seed 3 never ends.
    fn execute(seed: u64) -> SeedReport {
        if seed == 3 {
            thread::sleep(Duration::MAX);
        }

        let violation = (seed == 2).then(|| Violation {
            rule: Rule::OneAnswer,
            at_seconds: 1.0,
            detail: String::new(),
        });
        SeedReport {
            violation,
            hash: 0,
            timeline: Vec::new(),
            events: 0,
            counts: BTreeMap::new(),
        }
    }

    #[test]
    fn an_endless_seed_is_named_after_the_earlier_results() {
        let sweep = Sweep {
            seeds: 1..9,
            threads: 1,
            budget: Duration::MAX,
            seed_timeout: Duration::from_secs(2),
        };
        let mut results = Vec::new();
        let found = sweep.run(execute, |seed, report| {
            results.push((seed, report.map(|it| it.violation.is_some())));
        });
        assert_eq!(results, [(1, Some(false)), (2, Some(true)), (3, None)]);
        assert_eq!(
            (found.seeds, found.violations.len(), found.unfinished),
            (3, 1, vec![3])
        );
    }

    #[test]
    fn the_budget_ends_a_sweep_without_a_gap() {
        let budget = Duration::from_millis(50);
        let sweep = Sweep {
            seeds: 10..u64::MAX,
            threads: 3,
            budget,
            seed_timeout: Duration::from_mins(1),
        };
        let mut seeds = Vec::new();
        let found = sweep.run(execute, |seed, _| seeds.push(seed));
        seeds.sort_unstable();
        assert_eq!(seeds, (10..=9 + found.seeds.max(1)).collect::<Vec<_>>());
    }
}
