//! Drills: a fault, on purpose, with guards, clients, measurements and a report. See `OVERVIEW.md`.

pub mod archive;
pub mod audit;
mod check;
pub mod client;
pub mod engine;
pub mod live;
pub mod persistent_lab;
pub mod random;
pub mod scenario;
mod time;
