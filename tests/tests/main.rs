//! The end-to-end tests. They share one executable, because each executable takes seconds to
//! compile and link.
//!
//! Two names of modules have a meaning:
//!
//! - `sample` has the tests that `cargo xtask test` runs without an argument, and so CI: one test
//!   of each kind.
//! - `alone` has the tests that need the machine to themselves.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test's helpers end the test"
)]

mod address;
mod caddyfile;
mod cluster;
mod founding;
mod meetings;
mod operation;
mod programs;
mod redis;
mod rehearsal;
mod traffic;
