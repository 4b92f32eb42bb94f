//! A client connection to a floating IP, as replicated between nodes.

use std::net::{IpAddr, SocketAddr};

/// The endpoints of a TCP connection to a floating IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionTuple {
    /// The client's address, as the owner sees it.
    pub client: IpAddr,
    pub client_port: u16,
    /// The floating IP's port.
    pub port: u16,
}

impl ConnectionTuple {
    /// Creates the record of a client's connection to a port of the floating IP.
    pub const fn new(client: SocketAddr, port: u16) -> Self {
        Self {
            client: client.ip(),
            client_port: client.port(),
            port,
        }
    }
}

/// A TCP connection or a UDP flow, with the floating IP at which it arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    pub address: IpAddr,
    pub tuple: ConnectionTuple,
}

impl Flow {
    pub const fn new(client: SocketAddr, server: SocketAddr) -> Self {
        Self {
            address: server.ip(),
            tuple: ConnectionTuple::new(client, server.port()),
        }
    }
}
