//! Scenario tests of the controller's decisions. Each applies faults to a small cluster and checks
//! where the address ends up.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test's helpers end the test"
)]

mod automation_limits;
mod availability;
mod clock;
mod cluster;
mod drills;
mod entrances;
mod explanations;
mod format;
mod leader_change;
mod lease_rules;
mod maintenance;
mod manual_moves;
mod network;
mod outages;
mod partial_failures;
mod placement;
mod provider_calls;
mod quorum_guard;
mod redis;
mod routes;
mod services;
mod situations;
mod trials;
mod withdrawal;
