//! Executes one run.

use super::faults::{
    entrances, founding, layouts, lost_voters, maintenance, minority, names, rehearsals,
    stalled_callers, writers,
};
use super::plan::Plan;
use super::report::{Run, SeedReport};
use super::run_seed::SimulationRun;
use super::seeded_bug::SeededBug;
use crate::violation::{Rule, Violation};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use tokio::runtime::RngSeed;
use tokio::task::unconstrained;
use twinsite_model::DisabledRule;

/// The ordinary run has a spare address if its seed leaves this remainder by four.
const SPARE_SEED: u64 = 3;
/// Its first floating IP is a name if the seed leaves this remainder by seven.
const NAME_SEED: u64 = 5;

impl Run {
    /// Returns the default run of a seed.
    pub fn of(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    /// Enables a seeded bug.
    #[must_use]
    pub fn with(self, mistake: SeededBug) -> Self {
        Self {
            mistake: Some(mistake),
            ..self
        }
    }

    /// Returns the run with the faults that would show a seeded bug, and without that bug.
    #[must_use]
    pub fn as_control(self) -> Self {
        Self {
            is_control: true,
            ..self
        }
    }

    pub(super) fn enabled_bug(&self) -> Option<SeededBug> {
        self.mistake.filter(|_| !self.is_control)
    }

    /// Runs `work` inside an idle, seeded tokio runtime. Tokio's channels randomise their wake-up
    /// order with the seed of the entered runtime.
    pub(super) fn inside<T>(&self, work: impl FnOnce() -> T) -> T {
        let lots = RngSeed::from_bytes(&self.seed.to_le_bytes());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .rng_seed(lots)
            .build();
        let runtime = runtime.expect("a runtime without drivers needs no system resources");
        // Disable tokio's cooperative budget, which would make our tasks wait for a turn that tokio
        // never gives.
        runtime.block_on(unconstrained(async { work() }))
    }

    /// Executes the seed's short runs, and then its ordinary run.
    fn execute_parts(&self) -> SeedReport {
        let short = self.inside(|| {
            founding::execute(self)
                .or_else(|| maintenance::execute(self))
                .or_else(|| entrances::execute(self))
                .or_else(|| stalled_callers::execute(self))
        });

        let mut counts = Vec::new();
        let further = [
            layouts::execute(self),
            writers::execute(self),
            minority::execute(self),
            lost_voters::execute(self),
            rehearsals::execute(self),
            names::execute(self),
        ];
        for report in short.into_iter().chain(further.into_iter().flatten()) {
            // A seeded bug that has a short run can appear only there.
            if report.violation.is_some() || self.mistake.is_some() {
                return report;
            }
            counts.extend(report.counts);
        }

        let vary = |plan: &mut Plan| {
            if self.mistake.is_none() && self.seed % 7 == NAME_SEED {
                plan.use_name();
            }
            if self.mistake.is_none() && self.seed % 4 == SPARE_SEED {
                plan.add_spare();
            }
        };
        let mut report = self.inside(|| SimulationRun::begin_with(self, vary).run());
        for (what, times) in counts {
            *report.counts.entry(what).or_default() += times;
        }
        report
    }

    pub fn execute(&self) -> SeedReport {
        self.guarded(|| self.execute_parts())
    }

    /// Runs `work` with the seeded bug, and turns a panic into a violation.
    pub(super) fn guarded(&self, work: impl FnOnce() -> SeedReport) -> SeedReport {
        DisabledRule::set_for_thread(if let Some(SeededBug::Rule(fault)) = self.enabled_bug() {
            Some(fault)
        } else {
            None
        });

        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            let message = panic.downcast_ref::<&str>().map(ToString::to_string);
            let message = message.or_else(|| panic.downcast_ref::<String>().cloned());
            let detail = message.unwrap_or_else(|| "without a message".to_owned());
            let violation = Some(Violation {
                rule: Rule::NoPanic,
                at_seconds: 0.0,
                detail,
            });
            SeedReport {
                violation,
                hash: 0,
                timeline: Vec::new(),
                events: 0,
                counts: BTreeMap::new(),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One process executes thousands of runs, so a run must not leak.
    #[test]
    fn a_run_leaks_no_memory() {
        let run = Run::of(1);
        let left = run.inside(|| {
            let incarnation = SimulationRun::begin_with(&run, |_| ());
            let left = incarnation.net.watch_memory();
            assert!(incarnation.run().violation.is_none());
            left
        });
        assert!(!left(), "a task still holds the network");
    }
}
