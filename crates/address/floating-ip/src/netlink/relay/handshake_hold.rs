//! Makes new clients of a routed address wait while a reload replaces its listeners, or its node
//! is dead.
//!
//! Without a listener, the kernel refuses a client. A client that gets no answer tries again after
//! a second.

use super::diversion::IPPROTO_TCP;
use super::table::OwnedTable;
use crate::netlink::fence::rules::{
    DESTINATION_PORT, IPV4_DESTINATION, IPV6_DESTINATION, NF_DROP, NFPROTO_IPV4, NFPROTO_IPV6,
    TCP_FLAGS, equals, load, meta, verdict,
};
use crate::netlink::inspect::listeners::HostListeners;
use crate::netlink::neighbours::tickle::octets;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{Expressions, MetaKey, Verdict};
use std::io;
use std::net::SocketAddr;

/// The flags of a first packet: SYN, alone or with both flags of RFC 3168.
const OPENING_FLAGS: [u8; 2] = [0x02, 0xc2];

/// Drops the first packet of each new connection to some ports, until it is dropped itself.
pub struct HandshakeHold {
    ports: Vec<SocketAddr>,
    _table: OwnedTable,
}

impl HandshakeHold {
    /// Needs `CAP_NET_ADMIN`. A port without a listener goes on refusing its clients.
    pub fn begin(mut ports: Vec<SocketAddr>) -> io::Result<Self> {
        let listeners = HostListeners::read()?;
        ports.retain(|port| listeners.in_the_way(*port).next().is_some());
        Self::at(ports)
    }

    /// Holds the clients of all these ports. Needs `CAP_NET_ADMIN`.
    pub fn at(ports: Vec<SocketAddr>) -> io::Result<Self> {
        let rules = ports
            .iter()
            .flat_map(|port| OPENING_FLAGS.map(|flags| drop_opening(*port, flags)));
        let name = format!("twreload{}", std::process::id());
        Ok(Self {
            _table: OwnedTable::create(NetfilterProtoFamily::Inet, &name, None, rules)?,
            ports,
        })
    }

    pub fn ports(&self) -> &[SocketAddr] {
        &self.ports
    }

    /// Returns those of the ports that have no listener.
    pub fn without_listener(mut ports: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
        if !ports.is_empty() {
            let listeners = HostListeners::read()?;
            ports.retain(|port| listeners.in_the_way(*port).next().is_none());
        }
        Ok(ports)
    }

    /// Whether every port has a listener again.
    pub fn is_over(&self) -> bool {
        Self::without_listener(self.ports.clone()).is_ok_and(|ports| ports.is_empty())
    }
}

fn drop_opening(to: SocketAddr, flags: u8) -> Vec<Expressions> {
    let (family, destination) = if to.is_ipv4() {
        (NFPROTO_IPV4, IPV4_DESTINATION)
    } else {
        (NFPROTO_IPV6, IPV6_DESTINATION)
    };
    let conditions = [
        [meta(MetaKey::Nfproto), equals(&[family])],
        [meta(MetaKey::L4Proto), equals(&[IPPROTO_TCP])],
        [load(TCP_FLAGS), equals(&[flags])],
        [load(destination), equals(&octets(to.ip()))],
        [load(DESTINATION_PORT), equals(&to.port().to_be_bytes())],
    ];

    conditions
        .into_iter()
        .flatten()
        .chain([verdict(Verdict::Other(NF_DROP), None)])
        .collect()
}
