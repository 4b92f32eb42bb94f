//! The mission, as plain `cargo test` shows it: whole clusters on loopback addresses, and some
//! simulated disasters.
//!
//! These tests need no root and no other program, and they pass on a busy machine.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test's helpers end the test"
)]

mod clusters;
mod seeds;

use parking_lot::RwLock;

/// A cluster runs in real time, so it takes this lock for writing. Tests that only compute share
/// it.
static PROCESSORS: RwLock<()> = RwLock::new(());
