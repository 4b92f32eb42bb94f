#![doc = include_str!("../OVERVIEW.md")]

mod error;
pub mod exit;
pub mod guardian;
mod incident;
pub mod peer;
pub mod redis_endpoint;
mod redis_protocol;
pub mod tasks;
mod week_file;

pub use error::NodeError;
