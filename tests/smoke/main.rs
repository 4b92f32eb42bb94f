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
