//! The parameters of one run, and its report.

use super::SeededBug;
use super::run_seed::SimulationRun;
use crate::violation::{Rule, Violation};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use tokio::runtime::RngSeed;
use tokio::task::unconstrained;
use twinsite_model::DisabledRules;

/// All event counters. Each must be non-zero over two hundred seeds.
pub(super) const COUNTED: [&str; 115] = [
    "hosts that strangers did not reach",
    "service ports that a firewall dropped",
    "certificates that ended",
    "service ports in use by others",
    "interfaces that were missing",
    "lost carriers",
    "lost default routes",
    "hosts that the router dropped",
    "black holes for large packets",
    "hosts that reached no upstream",
    "nodes that a client filled",
    "obstacles at all hosts",
    "carriers that flapped",
    "bans of the witness",
    "reports of a wrong clock",
    "pairs of obstacles",
    "obstacles that followed the owner",
    "obstacles at the witness",
    "headlines that were judged",
    "misfortunes that nothing healed",
    "dark addresses that were judged",
    "managed Redis servers that were killed",
    "managed Redis servers that hung",
    "managed Redis servers that rejected writes",
    "managed Redis servers that a host did not reach",
    "Redis replicas that received old bytes",
    "Redis servers that were emptied or could not synchronise",
    "Redis endpoints that were killed",
    "Redis endpoints that hung",
    "changes of the primary Redis that a person wanted",
    "primary Redis servers that were appointed",
    "answers of a Redis that came after the permit",
    "writes lost with the primary Redis",
    "addresses moved at the console",
    "Redis servers that hung",
    "Redis servers that lost everything",
    "Redis servers that took no writes",
    "addresses taken over",
    "answers of the provider that were lost",
    "announced files that were touched",
    "announcements that came too late",
    "announcements written",
    "batches lost in a crash",
    "bridges",
    "calls at the provider",
    "calls while another task worked",
    "clocks that changed",
    "commands acknowledged",
    "commands of unknown outcome",
    "commands refused",
    "commands that came too late",
    "commands that came too late to the Redis",
    "crashes",
    "crashes of all",
    "disasters",
    "disasters that were near",
    "elections",
    "errands that came to nothing",
    "errands that were refused",
    "errands that were taken",
    "errands that were waited out",
    "errands without an answer",
    "flipped bits",
    "forced recoveries",
    "freezes",
    "full disks",
    "guests that were paused",
    "hung nodes ended by their guardians",
    "isolated nodes",
    "isolated sites",
    "leaders lost in the middle of a move",
    "lost disks",
    "lost sites",
    "machines that were suspended",
    "nodes that ended in good order",
    "nodes that stopped",
    "one-way cuts",
    "owners that changed during a call",
    "owners lost in the middle of a move",
    "power losses",
    "providers that nobody reached",
    "reads answered",
    "reads refused",
    "replaced nodes",
    "replicas that were promoted",
    "restarts",
    "rings",
    "rooms found at peers",
    "rooms found in memory",
    "rooms placed by the store",
    "rooms placed without the store",
    "rooms that were not placed",
    "slow disks",
    "splits",
    "snapshots installed",
    "snapshots installed in the middle of a move",
    "stale writers that the Redis refused",
    "steps of a replacement that were tried again",
    "tasks that came to pass twice",
    "founders that lost their disk",
    "second foundings",
    "tasks that failed",
    "tasks that hung",
    "transfers of leadership",
    "transfers that failed",
    "transfers that were not tried",
    "upgrades",
    "upstreams that changed",
    "wall clocks that were set",
    "wishes carried out",
    "wishes about drills carried out",
    "wishes about drills refused",
    "wishes refused",
    "wishes that nobody answered",
    "writes lost with a Redis",
];

/// The parameters of one run.
#[derive(Debug, Clone, Default)]
pub struct Run {
    /// The seed of all random draws.
    pub seed: u64,
    /// A seeded bug to enable, to check that it is detected.
    pub mistake: Option<SeededBug>,
    /// Whether to record a timeline. Recording costs more than the run itself.
    pub timeline: bool,
    /// Numbers of the faults and operator requests to enable; `None` enables all.
    pub only: Option<BTreeSet<u64>>,
}

/// The result of a run.
#[derive(Debug)]
pub struct SeedReport {
    /// The first rule violation, if any.
    pub violation: Option<Violation>,
    /// Hash of the trace. The same seed always gives the same hash.
    pub hash: u64,
    /// The timeline, if it was requested.
    pub timeline: Vec<String>,
    /// Number of faults and operator requests, including disabled ones.
    pub events: u64,
    /// The event counters, including those that are zero.
    pub counts: BTreeMap<&'static str, u64>,
}

impl Run {
    /// Returns the default run of a seed.
    pub fn of(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Enables a seeded bug.
    #[must_use]
    pub fn with(self, mistake: SeededBug) -> Self {
        Self { mistake: Some(mistake), ..self }
    }

    /// Runs `work` inside an idle, seeded tokio runtime. Tokio's channels randomise their wake-up order with
    /// the seed of the entered runtime.
    pub(super) fn inside<T>(&self, work: impl FnOnce() -> T) -> T {
        let lots = RngSeed::from_bytes(&self.seed.to_le_bytes());
        let runtime = tokio::runtime::Builder::new_current_thread().rng_seed(lots).build();
        let runtime = runtime.expect("a runtime without drivers needs no system resources");
        // Disable tokio's cooperative budget, which would make our tasks wait for a turn that tokio never gives.
        runtime.block_on(unconstrained(async { work() }))
    }

    /// Executes the run.
    pub fn execute(&self) -> SeedReport {
        DisabledRules::set_for_thread(if let Some(SeededBug::Rule(fault)) = self.mistake {
            Some(fault)
        } else {
            None
        });
        let life = || match self.inside(|| super::founding::execute(self)) {
            // A seeded bug that has a founding run can appear only there.
            Some(founding) if founding.violation.is_some() || self.mistake.is_some() => founding,
            founding => {
                let mut report = self.inside(|| SimulationRun::begin(self).run());
                for (what, times) in founding.into_iter().flat_map(|founding| founding.counts) {
                    *report.counts.entry(what).or_default() += times;
                }
                report
            }
        };
        catch_unwind(AssertUnwindSafe(life)).unwrap_or_else(|panic| {
            let message = panic.downcast_ref::<&str>().map(ToString::to_string);
            let message = message.or_else(|| panic.downcast_ref::<String>().cloned());
            let detail = message.unwrap_or_else(|| "without a message".to_owned());
            let violation = Some(Violation { rule: Rule::NoPanic, at_seconds: 0.0, detail });
            SeedReport { violation, hash: 0, timeline: Vec::new(), events: 0, counts: BTreeMap::new() }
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
            let life = SimulationRun::begin(&run);
            let left = life.net.watch_memory();
            assert!(life.run().violation.is_none());
            left
        });
        assert!(!left(), "the network is still held by somebody");
    }
}
