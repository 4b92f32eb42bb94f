//! The live view of a cluster, in a browser and in a terminal. See `OVERVIEW.md`.

mod guard;
mod monitor;
mod overview;
mod server;
pub mod terminal;

pub use monitor::ClusterMonitor;
pub use overview::Overview;
pub use server::ConsoleServer;
