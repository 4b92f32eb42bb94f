//! Random drills: a sequence of faults drawn from a seed, each repaired before the next.
//!
//! The result is an ordinary scenario, whose text can be saved, read and run again. The same seed
//! yields the same text. The faults stay within the cluster's guarantees: at most one site, host,
//! node or link is broken at a time. In addition, the meeting instances of one place or Redis may
//! be broken. As in every drill, the audit must pass, and the cluster must be healthy again after
//! each fault.

mod faults;
#[cfg(test)]
mod tests;

use crate::layout::Layout;
use fastrand::Rng;
use faults::{DrillFault, FaultCatalog};
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_drill::scenario::{Scenario, ScenarioError};
use twinsite_model::Profile;

/// Allowed length of a random drill, in minutes. A longer one would exceed the size limit of a
/// scenario.
pub const MINUTES: RangeInclusive<u32> = 1..=45;
/// Mean time per fault in seconds, including its repair and the pause before it.
const SECONDS_EACH: u32 = 5;
/// Duration of a fault in milliseconds, from shorter than any lease to longer than most waits.
const HOLD_MS: RangeInclusive<u64> = 50..=5_000;
/// The pause between two faults, in milliseconds.
const PAUSE_MS: RangeInclusive<u64> = 100..=2_000;
/// One in this many faults is paired with a second fault.
const PAIRED_ONE_IN: u32 = 4;

#[derive(Debug, Clone)]
pub struct RandomDrillOptions {
    /// The seed of all random choices.
    pub seed: u64,
    /// Approximate length, within [`MINUTES`].
    pub minutes: u32,
    pub shape: ClusterShape,
    /// The network mode. A lab allows additional faults.
    pub ground: NetworkMode,
    /// Whether Redis may be broken.
    pub own_redis: bool,
}

#[derive(Debug, Clone)]
pub struct RandomDrill {
    /// The scenario's text.
    pub text: String,
    /// The parsed scenario.
    pub scenario: Scenario,
    /// Number of faults in the scenario.
    pub faults: u32,
}

/// Generates a drill. The same options yield the same drill. An error means a bug in this program.
pub fn scenario(options: &RandomDrillOptions) -> Result<RandomDrill, Vec<ScenarioError>> {
    let mut drawing = ScenarioGenerator {
        rng: Rng::with_seed(options.seed),
        text: head(options),
        faults: 0,
    };
    let minutes = options.minutes.clamp(*MINUTES.start(), *MINUTES.end());

    // The names of nodes and instances depend only on the shape.
    let layout = Layout::on(
        options.ground,
        0,
        Profile::Lan,
        &options.shape,
        StoreChoice::Embedded,
    );
    let catalog = FaultCatalog::new(&layout, options.own_redis);
    for _ in 0..minutes * 60 / SECONDS_EACH {
        drawing.episode(&catalog);
    }

    let ScenarioGenerator { text, faults, .. } = drawing;
    let scenario = Scenario::parse(&format!("random-{}.toml", options.seed), &text)?;
    Ok(RandomDrill {
        text,
        scenario,
        faults,
    })
}

/// Returns the scenario's text without the steps.
fn head(options: &RandomDrillOptions) -> String {
    let RandomDrillOptions {
        seed,
        minutes,
        shape,
        ..
    } = options;
    let mut guards = String::new();
    if options.own_redis {
        guards.push_str("store = \"own-redis\"\n");
    }
    if options.ground == NetworkMode::Lab {
        guards.push_str("network = \"lab\"\n");
    }

    format!(
        "version = 1\n\
         name = \"random-{seed}\"\n\
         description = \"Faults drawn from the seed {seed}, for about {minutes} min, each mended \
         before the next\"\n\n\
         [topology]\n\
         nodes_per_site = {}\n\
         instances_per_site = {}\n\n\
         [load]\n\
         # As much as can be kept for so long.\n\
         connect_every = \"10ms\"\n\
         participants = 12\n\
         rooms = 4\n\
         say_every = \"250ms\"\n\n\
         [guards]\n\
         {guards}\n\
         [observe]\n\
         settle = \"30s\"\n\
         hold = \"2s\"\n\n\
         [return]\n\
         within = \"60s\"\n",
        shape.nodes_per_site, shape.instances_per_site
    )
}

struct ScenarioGenerator {
    rng: Rng,
    text: String,
    faults: u32,
}

impl ScenarioGenerator {
    /// Appends a fault, perhaps a second one, and the repair of both.
    fn episode(&mut self, catalog: &FaultCatalog) {
        let fault = catalog.draw(&mut self.rng);
        let beside = if self.rng.u32(..PAIRED_ONE_IN) == 0 {
            catalog.draw_beside(&fault, &mut self.rng)
        } else {
            None
        };
        let pause = self.rng.u64(PAUSE_MS);
        self.breaks(pause, &fault);

        let mut faults = vec![fault];
        if let Some(beside) = beside {
            let after = self.rng.u64(HOLD_MS);
            self.breaks(after, &beside);
            // The order of the repairs is random too.
            faults.insert(self.rng.usize(..=1), beside);
        }

        let hold = self.rng.u64(HOLD_MS);
        for (index, mend) in faults.iter().flat_map(|fault| &fault.mends).enumerate() {
            self.step(if index == 0 { hold } else { 0 }, mend);
        }

        // Restart everything, as a service manager would. On an overloaded machine a guardian may
        // have killed a node that missed its lease.
        self.step(0, "do.start = { guardians = \"all\", nodes = \"all\" }");
        self.step(0, "do.wait = { until = \"healthy\", within = \"30s\" }");
        self.step(
            0,
            "do.wait = { until = \"participants-back\", within = \"30s\" }",
        );
    }

    fn breaks(&mut self, after_ms: u64, fault: &DrillFault) {
        self.faults += 1;
        self.step(after_ms, &fault.breaks);
    }

    fn step(&mut self, after_ms: u64, action: &str) {
        let after = if after_ms == 0 {
            String::new()
        } else {
            format!("after = \"{after_ms}ms\"\n")
        };
        // Writing to a string cannot fail.
        let _ = write!(self.text, "\n[[step]]\n{after}{action}\n");
    }
}
