#![doc = include_str!("../OVERVIEW.md")]

mod client;
mod error;
mod exit;
mod frame_reader;
mod last_packets;
mod memory_lock;
mod process;
mod protocol;
mod record;
#[cfg(test)]
mod tests;
mod waiting_clients;
mod watched_process;

pub use client::{GuardianClient, GuardianConnection, LeasedAddress};
pub use error::GuardianError;
pub use process::{GuardianConfig, ReleaseObserver, run};
pub use protocol::BadFrame;
pub use waiting_clients::record_waiting_ports;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use twinsite_model::{FloatingIpName, Incarnation, InterfaceName, Token};

/// Path of the socket between node and guardian.
pub fn socket_path(data: &Path) -> PathBuf {
    data.join("guardian.sock")
}

/// A floating IP that a node holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldAddress {
    pub ip: FloatingIpName,
    /// The socket addresses that must be free after a release.
    pub addresses: Vec<SocketAddr>,
    /// The interface that carries the address, if any. The address must be removed from it when the
    /// holder exits.
    pub interface: Option<InterfaceName>,
    pub token: Token,
}

/// A token that ended because its holder's process exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedToken {
    pub ip: FloatingIpName,
    pub token: Token,
    /// The incarnation that held it.
    pub incarnation: Incarnation,
}
