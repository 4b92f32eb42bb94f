//! Drills on a production cluster: planned moves, probed from outside. Limits abort the drill, and
//! the return phase always runs.
//!
//! A live drill injects no faults. [`admissible()`] lists the forbidden parts of a scenario,
//! [`prepare`] checks the guards and builds a preview, and [`run()`] executes the drill. The node
//! that runs a drill calls the cluster as an operator does, so every safety rule applies. The
//! cluster handles a real failure during the drill as usual. The drill then only lifts its own
//! pause and leaves the address where the cluster has put it.

mod abort_monitor;
mod admissible;
mod cluster;
mod limits;
mod preview;
mod probes;
mod provider;
mod report;
mod roles;
mod run;
mod steps;

pub use admissible::{admissible, not_measured};
pub use cluster::{
    ClientObservations, LiveCluster, LiveStatus, PlannedMove, Probes, RuleEvaluation,
};
pub use limits::lasts_at_most;
pub use preview::{Guard, Preview, PreviewError, PreviewStep, prepare};
pub use probes::HttpProbes;
pub use provider::fit_to_provider;
pub use report::summary;
pub use run::{DrillContext, LiveDrillProgress, LiveDrillResult, Phase, run};

#[cfg(test)]
mod tests;
