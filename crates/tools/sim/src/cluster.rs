//! Simulation of whole clusters with the real consensus (openraft), under seeded faults.

#![allow(
    clippy::expect_used,
    reason = "an inconsistent simulation panics, and its seed is reported"
)]

mod calm;
mod checks;
mod edges;
mod faults;
mod loss;
mod managed;
mod pending;
mod plan;
mod redis;
#[cfg(test)]
mod regressions;
mod report;
mod run;
mod run_seed;
mod seeded_bug;
mod shrink;
mod world;
mod year;

pub use edges::{EdgeTimes, simulate_edges};
pub use faults::minority::{CutCase, cut_cases};
pub use loss::{LossOutcome, simulate_loss};
pub use report::{Run, SeedReport};
pub use seeded_bug::SeededBug;
pub use shrink::shrink;
pub use year::{YearEvent, YearSample, simulate_year};
