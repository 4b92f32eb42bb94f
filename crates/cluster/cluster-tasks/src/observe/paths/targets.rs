//! Chooses the paths that a node probes for one floating IP.
//!
//! An observer's probes of the candidates' own addresses show the leader whether another candidate
//! is easier to reach than the owner.

use crate::observe::sender::ProbeTarget;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{ClusterSpec, NodeId, Owner};

/// The targets of one node for one address.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Targets {
    pub(super) address: Option<ProbeTarget>,
    /// The own public addresses of the other candidates, and the further ports there.
    pub(super) candidates: BTreeMap<NodeId, ProbeTarget>,
    pub(super) candidate_ports: BTreeMap<(NodeId, u16), ProbeTarget>,
    /// The address's ports at the other candidates that have no comparable address.
    pub(super) private_ports: BTreeMap<(NodeId, u16), ProbeTarget>,
    /// The host that the operator has configured for testing the path. Its probes send no data.
    pub(super) probe_target: Option<ProbeTarget>,
}

impl Targets {
    /// Returns what this node probes for an address. A candidate probes the configured
    /// `probe_target`, to test its own path. A voter without the address probes the address, and
    /// the candidates' own addresses for comparison. Nodes without a vote skip those large probes,
    /// because there may be many such nodes.
    pub(super) fn choose(
        spec: &ClusterSpec,
        ip: &FloatingIpSpec,
        owner: Option<&Owner>,
        me: NodeId,
        hosts: &BTreeMap<NodeId, Vec<IpAddr>>,
    ) -> Self {
        let may_own = spec.is_candidate(ip, me);

        // Every candidate has a routed address bound, so its probes of it would not leave the host.
        let is_bound_here = owner.is_some_and(|owner| owner.node == me)
            || (ip.reach().is_routed_address() && may_own);

        // Only packets from the floating IP use its own gateway, so only its holder can test that
        // way.
        let probe_target = ip.probe_target.and_then(|at| match ip.gateway {
            Some(_) => is_bound_here.then_some(ProbeTarget::HandshakeFrom(ip.address?, at)),
            None => may_own.then_some(ProbeTarget::Handshake(at)),
        });
        let mut targets = Self {
            probe_target,
            private_ports: private_ports(spec, ip, me, hosts),
            ..Self::default()
        };

        let is_observer = !is_bound_here && spec.node(me).is_some_and(|node| node.kind.votes());
        if !is_observer {
            return targets;
        }
        // The probes need a port without TLS.
        let Some(port) = ip.probe_port() else {
            return targets;
        };

        // An address without an owner cannot answer. The token makes each ownership a new target,
        // which inherits no results.
        targets.address = owner.and_then(|owner| {
            let address = ip.main_address_at(spec.node(owner.node)?)?;
            Some(ProbeTarget::Floating((address, port).into(), owner.token))
        });

        // With a gateway of its own, the floating IP takes another way than the hosts' addresses.
        // Probes of those would say nothing about it.
        if ip.gateway.is_some() {
            return targets;
        }

        for node in spec.candidates(ip) {
            let own = hosts.get(&node.id).filter(|_| node.id != me);
            let Some(address) = own.and_then(|own| compared_address(ip, node, own)) else {
                continue;
            };

            if ip.is_name() {
                targets.add_name_host(ip, node.id, (address, port).into());
            } else {
                targets.add_host(ip, node, (address, port).into());
            }
        }

        targets
    }

    /// Adds the probes of a candidate's own address. `at` has the floating IP's probe port.
    fn add_host(&mut self, ip: &FloatingIpSpec, node: &NodeSpec, at: SocketAddr) {
        // Prefer the candidate's own HTTP listener. Without one, the floating IP's port serves too,
        // because a refused connection also proves the path.
        let listener = node.http.iter().find(|own| own.ip() == at.ip());
        let main = listener.copied().unwrap_or(at);
        self.candidates.insert(node.id, ProbeTarget::Host(main));

        // A failure at one port of the floating IP is compared with the same port at this host.
        for &port in ip.ports.iter().filter(|port| **port != main.port()) {
            let target = ProbeTarget::HostPort((at.ip(), port).into());
            self.candidate_ports.insert((node.id, port), target);
        }
    }

    /// Adds the probes of the address at which a candidate serves a name.
    fn add_name_host(&mut self, ip: &FloatingIpSpec, node: NodeId, at: SocketAddr) {
        self.candidates.insert(node, ProbeTarget::NameHost(at));
        for &port in ip.ports.iter().filter(|port| **port != at.port()) {
            let target = ProbeTarget::NamePort((at.ip(), port).into());
            self.candidate_ports.insert((node, port), target);
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = ProbeTarget> {
        let of_hosts = self
            .candidates
            .values()
            .chain(self.candidate_ports.values())
            .chain(self.private_ports.values())
            .copied();
        of_hosts.chain(self.address).chain(self.probe_target)
    }
}

/// Returns the address of a candidate whose probes stand for those of the floating IP. `own` has the
/// addresses that the candidate has reported.
fn compared_address(ip: &FloatingIpSpec, node: &NodeSpec, own: &[IpAddr]) -> Option<IpAddr> {
    match ip.address {
        Some(floating) => own
            .iter()
            .copied()
            .find(|own| is_comparable(*own, floating)),
        None => ip.main_address_at(node),
    }
}

/// Returns the probes that test the firewalls of hosts without a comparable address. On a shared
/// network, the clients' packets arrive like those from the other nodes.
fn private_ports(
    spec: &ClusterSpec,
    ip: &FloatingIpSpec,
    me: NodeId,
    hosts: &BTreeMap<NodeId, Vec<IpAddr>>,
) -> BTreeMap<(NodeId, u16), ProbeTarget> {
    let is_voter = spec.node(me).is_some_and(|node| node.kind.votes());
    if ip.reach().is_routed() || !is_voter {
        return BTreeMap::new();
    }

    let lacks_comparable_address = |own: &Vec<IpAddr>| {
        let is_compared = |own: &IpAddr| {
            ip.gateway.is_none() && ip.address.is_some_and(|it| is_comparable(*own, it))
        };
        !own.is_empty() && !own.iter().any(is_compared)
    };
    let nodes = spec
        .candidates(ip)
        .filter(|node| hosts.get(&node.id).is_some_and(lacks_comparable_address));

    // The peer address is known to lead to that node, unlike another private one.
    let mut targets = BTreeMap::new();
    for node in nodes {
        for &port in &ip.ports {
            let target = ProbeTarget::HostPort((node.peer.ip(), port).into());
            targets.insert((node.id, port), target);
        }
    }
    targets
}

/// Whether probes of a host's own address can stand for those of a floating IP. A private address
/// behind a NAT may belong to an unrelated host at the observer's site.
pub(super) fn is_comparable(own: IpAddr, floating: IpAddr) -> bool {
    let is_private = |address: IpAddr| match address {
        // The second range is 100.64.0.0/10, for carriers' NATs.
        IpAddr::V4(v4) => v4.is_private() || v4.to_bits() >> 22 == 0x191 || v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local(),
    };
    own.is_ipv4() == floating.is_ipv4() && is_private(own) == is_private(floating)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_of_the_same_kind_is_probed() {
        let compares = |own: &str, floating: &str| {
            is_comparable(own.parse().unwrap(), floating.parse().unwrap())
        };
        assert!(compares("198.51.100.2", "203.0.113.10") && compares("10.1.0.2", "10.1.0.10"));
        for own in ["10.1.0.2", "100.64.0.2", "100.127.255.2", "2001:db8::2"] {
            assert!(!compares(own, "203.0.113.10"), "{own}");
        }
        assert!(compares("100.128.0.2", "203.0.113.10") && !compares("fd00::2", "2001:db8::10"));
    }
}
