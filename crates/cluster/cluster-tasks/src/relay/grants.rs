//! The permissions of a relay link: only a candidate of an address relays for it, and only at the
//! address's own ports.

use super::addresses::relayed_address;
use super::link::RelayMessage;
use super::packet::TcpHeader;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use twinsite_floating_ip::{Flow, IceCheck};
use twinsite_model::spec::{FloatingIpSpec, PortRange};
use twinsite_model::{ClusterSpec, NodeId};

/// The rights of all nodes, by address.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Grants(pub(super) BTreeMap<IpAddr, AddressGrant>);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct AddressGrant {
    pub(super) candidates: BTreeSet<NodeId>,
    pub(super) ports: Vec<u16>,
    /// The ports that the owner forwards to instances.
    pub(super) media_ports: Vec<PortRange>,
}

impl Grants {
    pub(super) fn of(spec: &ClusterSpec) -> Self {
        let grant = |ip: &FloatingIpSpec, address| AddressGrant {
            candidates: spec.candidates(ip).map(|node| node.id).collect(),
            ports: ip.ports.clone(),
            media_ports: spec
                .media_routes(address)
                .into_iter()
                .map(|route| route.ports)
                .collect(),
        };

        Self(
            spec.service_ips()
                .filter_map(|ip| Some((ip, relayed_address(ip)?)))
                .map(|(ip, address)| (address, grant(ip, address)))
                .collect(),
        )
    }

    pub(super) fn candidates(&self, address: IpAddr) -> impl Iterator<Item = NodeId> {
        self.0
            .get(&address)
            .into_iter()
            .flat_map(|grant| &grant.candidates)
            .copied()
    }

    /// Whether a node is a candidate of any address.
    pub(super) fn allow_link(&self, node: NodeId) -> bool {
        self.0
            .values()
            .any(|grant| grant.candidates.contains(&node))
    }

    pub(super) fn allow_address(&self, node: NodeId, address: IpAddr) -> bool {
        self.of_candidate(node, address).is_some()
    }

    pub(super) fn allow_flow(&self, node: NodeId, flow: Flow) -> bool {
        self.of_candidate(node, flow.address)
            .is_some_and(|grant| grant.ports.contains(&flow.tuple.port))
    }

    pub(super) fn allow_check(&self, node: NodeId, check: &IceCheck) -> bool {
        let is_forwarded = |grant: &AddressGrant| {
            grant
                .media_ports
                .iter()
                .any(|it| it.contains(check.flow.tuple.port))
        };
        check.is_valid()
            && self
                .of_candidate(node, check.flow.address)
                .is_some_and(is_forwarded)
    }

    /// Removes the claims and packets of a forwarder for addresses that it cannot own. Replies
    /// would follow them.
    pub(super) fn restrict_forwarder(&self, node: NodeId, message: &mut RelayMessage) {
        if let Some(status) = &mut message.status {
            status
                .held
                .retain(|address| self.allow_address(node, *address));
        }

        if !self
            .0
            .values()
            .all(|grant| grant.candidates.contains(&node))
        {
            let is_allowed =
                |header: TcpHeader| self.allow_address(node, header.as_request().address);
            message
                .packets
                .retain(|packet| TcpHeader::parse(packet).is_some_and(is_allowed));
        }
    }

    fn of_candidate(&self, node: NodeId, address: IpAddr) -> Option<&AddressGrant> {
        self.0
            .get(&address)
            .filter(|grant| grant.candidates.contains(&node))
    }
}
