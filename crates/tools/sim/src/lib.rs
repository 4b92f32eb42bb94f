#![doc = include_str!("../OVERVIEW.md")]

#[cfg(not(tokio_unstable))]
compile_error!("the simulation seeds tokio's channels: add `--cfg tokio_unstable` to RUSTFLAGS");

mod clock;
pub mod cluster;
mod random;
mod runtime;
mod trace;
mod violation;

pub use violation::{Rule, Violation};
