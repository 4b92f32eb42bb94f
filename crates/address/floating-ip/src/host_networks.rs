//! The networks that this host is attached to, and its own addresses on the way to the Internet.

use crate::netlink::{DISTANT_CLIENTS, is_local};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use twinsite_model::spec::Cidr;

/// Returns each address of this host, except those for loopback, with its network.
pub fn host_networks() -> Vec<(IpAddr, Cidr)> {
    let networks = pnet_datalink::interfaces()
        .into_iter()
        .flat_map(|interface| interface.ips);
    let networks = networks.filter(|network| !network.ip().is_loopback());
    networks
        .filter_map(|it| {
            Some((
                it.ip(),
                format!("{}/{}", it.network(), it.prefix()).parse().ok()?,
            ))
        })
        .collect()
}

/// Returns the source address that the kernel chooses for a distant host, in each family that has a
/// route. It sends no packet.
pub fn public_addresses() -> Vec<IpAddr> {
    let source = |distant: IpAddr| {
        let any = if distant.is_ipv4() {
            IpAddr::from(Ipv4Addr::UNSPECIFIED)
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect((distant, 9)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    DISTANT_CLIENTS.into_iter().filter_map(source).collect()
}

/// Returns the address at which the packets for a public address of this host arrive. That is the
/// address itself, or behind NAT the source address of the default route. Returns `None` if the host
/// has neither.
pub fn local_address(public: IpAddr) -> Option<IpAddr> {
    if is_local(public).unwrap_or(true) {
        return Some(public);
    }

    // An interface that has lost its IPv6 address still has a link-local one.
    let is_link_local =
        |source: &IpAddr| matches!(source, IpAddr::V6(v6) if v6.is_unicast_link_local());
    let mut sources = public_addresses().into_iter();
    sources.find(|source| source.is_ipv4() == public.is_ipv4() && !is_link_local(source))
}
