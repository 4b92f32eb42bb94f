//! Simulation of whole clusters with the real consensus (openraft), under seeded faults.

#![allow(clippy::expect_used, reason = "an inconsistent simulation panics, and its seed is reported")]

mod addresses;
mod announced;
mod calm;
mod conditions;
mod convergence;
mod disaster;
mod disk;
mod driver;
mod edges;
mod external_probes;
mod fault_kinds;
mod faults;
mod fingerprints;
mod founding;
mod gossip;
mod guardian;
mod headlines;
mod instances;
mod kernel;
mod liveness;
mod managed;
mod managed_check;
mod managed_endpoints;
mod managed_faults;
mod managed_impairments;
mod managed_servers;
mod net;
mod node;
mod obstacles;
mod operators;
mod oracle;
mod partial_failures;
mod paths;
mod pending;
mod plan;
mod probe_model;
mod probes;
mod process;
mod provider;
mod redis;
mod redis_data;
mod redis_store;
#[cfg(test)]
mod regressions;
mod report;
mod room_log;
mod rooms;
mod rooms_check;
mod run;
mod run_seed;
mod seeded_bug;
mod shrink;
mod watch;
mod year;

pub use edges::{EdgeTimes, simulate_edges};
pub use report::{Run, SeedReport};
pub use seeded_bug::SeededBug;
pub use shrink::shrink;
pub use year::{YearEvent, YearSample, simulate_year};
