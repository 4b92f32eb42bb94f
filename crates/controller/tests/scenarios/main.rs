//! Scenario tests of the controller's decisions. Each applies faults to a small cluster and checks where the
//! address ends up.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test's helpers end the test")]

mod availability;
mod by_hand;
mod cluster;
mod drills;
mod errands;
mod explanations;
mod lease_rules;
mod placement;
mod redis;
mod restraint;
mod succession;
mod upkeep;
mod withdrawal;
