#![doc = include_str!("../OVERVIEW.md")]

mod guard;
mod monitor;
mod overview;
mod server;
pub mod terminal;

pub use monitor::ClusterMonitor;
pub use overview::Overview;
pub use server::ConsoleServer;
