//! The addresses of this host at which the clients of a floating IP arrive.

use std::net::{IpAddr, SocketAddr};
use twinsite_floating_ip::local_address;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterSpec, NodeId};

/// Returns the floating IP's address. For a name, it returns those that stand for the public
/// addresses of node `me`, which must run on this host.
pub fn local_addresses(spec: &ClusterSpec, ip: &FloatingIpSpec, me: NodeId) -> Vec<IpAddr> {
    if let Some(address) = ip.address {
        return vec![address];
    }

    let public = spec
        .node(me)
        .into_iter()
        .flat_map(|it| &it.public_addresses);
    public.copied().filter_map(local_address).collect()
}

/// Returns each listening port at each of the [`local_addresses`].
pub fn local_ports(spec: &ClusterSpec, ip: &FloatingIpSpec, me: NodeId) -> Vec<SocketAddr> {
    let with_ports = |address| {
        let ports = ip.listening_ports().iter();
        ports.map(move |port| SocketAddr::new(address, *port))
    };
    local_addresses(spec, ip, me)
        .into_iter()
        .flat_map(with_ports)
        .collect()
}
