//! Maps nodes to their servers at the provider.

use super::budget::Priority;
use std::net::IpAddr;
use twinsite_model::spec::{Cidr, ServerName};
use twinsite_model::{FloatingIpName, NodeId, NodeName};

/// An address, and the servers it may be routed to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteTargets {
    pub ip: FloatingIpName,
    pub address: IpAddr,
    /// The block that the provider moves as a whole, if larger than the address.
    pub block: Option<Cidr>,
    /// The nodes that have a server at the provider.
    pub servers: Vec<NodeServer>,
    /// Whether the address has no clients.
    pub is_spare: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeServer {
    pub node: NodeId,
    pub name: NodeName,
    /// The provider's name for the server.
    pub server: ServerName,
    /// Whether the node may own the address.
    pub is_candidate: bool,
}

impl RouteTargets {
    /// The prefix that the provider moves: `198.51.100.7/32`, or the block.
    pub(super) fn prefix(&self) -> String {
        let alone = if self.address.is_ipv4() { 32 } else { 128 };
        self.block.map_or_else(
            || format!("{}/{alone}", self.address),
            |block| block.to_string(),
        )
    }

    /// Returns the priority of a request for this address. A spare never uses the share of the rate
    /// limit that a real move needs.
    pub(super) const fn priority(&self, usual: Priority) -> Priority {
        if self.is_spare {
            Priority::Background
        } else {
            usual
        }
    }

    pub(super) fn server_of(&self, node: NodeId) -> Option<&NodeServer> {
        self.servers.iter().find(|server| server.node == node)
    }

    /// Returns the node on a server. The provider may use another letter case, or another notation
    /// of an address.
    pub(super) fn node_on(&self, server: &str) -> Option<NodeId> {
        let is_it = |known: &&NodeServer| is_same(known.server.as_str(), server);
        self.servers.iter().find(is_it).map(|server| server.node)
    }
}

/// Error message for a node without a server name.
pub(super) fn unnamed(node: NodeId) -> String {
    format!(
        "the specification does not set `server`, the provider's name for the server of node {node}"
    )
}

/// Whether two names denote the same server.
pub(super) fn is_same(one: &str, other: &str) -> bool {
    match (one.parse::<IpAddr>(), other.parse::<IpAddr>()) {
        (Ok(one), Ok(other)) => one == other,
        _ => one.eq_ignore_ascii_case(other),
    }
}

#[cfg(test)]
pub(super) fn destination(address: &str, servers: &[&str]) -> RouteTargets {
    let server = |(number, server): (usize, &&str)| NodeServer {
        node: NodeId(number as u64 + 1),
        name: format!("node-{}", number + 1).parse().unwrap(),
        server: ServerName::new(*server).unwrap(),
        is_candidate: true,
    };
    RouteTargets {
        is_spare: false,
        ip: "public".parse().unwrap(),
        address: address.parse().unwrap(),
        block: None,
        servers: servers.iter().enumerate().map(server).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_found_however_it_is_written() {
        let to = destination(
            "198.51.100.7",
            &["ns1.example.eu", "192.0.2.9", "2001:db8::"],
        );
        assert_eq!(to.node_on("NS1.example.eu"), Some(NodeId(1)));
        assert_eq!(to.node_on("192.0.2.9"), Some(NodeId(2)));
        assert_eq!(to.node_on("2001:0db8:0::0"), Some(NodeId(3)));
        assert_eq!(to.node_on("192.0.2.90"), None);
        assert_eq!(to.prefix(), "198.51.100.7/32");

        let block = RouteTargets {
            block: Some("198.51.100.0/29".parse().unwrap()),
            ..to
        };
        assert_eq!(block.prefix(), "198.51.100.0/29");
        assert_eq!(destination("2001:db8::7", &[]).prefix(), "2001:db8::7/128");
    }
}
