//! Maps nodes to their public addresses.

use super::records::{RecordType, ValueOwner};
use std::net::IpAddr;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId, SiteName};

/// A name, and the hosts that it may point to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameTargets {
    pub ip: FloatingIpName,
    /// The host names of the records.
    pub names: Vec<String>,
    /// The types of record that each host name needs.
    pub kinds: Vec<RecordType>,
    /// The nodes outside the witness sites.
    pub hosts: Vec<NameHost>,
    /// The public addresses that nodes have had before.
    pub former_addresses: Vec<IpAddr>,
    /// Whether the name has no clients.
    pub is_spare: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameHost {
    pub node: NodeId,
    pub site: SiteName,
    pub public_addresses: Vec<IpAddr>,
    pub peer_address: IpAddr,
}

impl NameTargets {
    pub fn of(spec: &ClusterSpec, ip: &FloatingIpSpec, former_addresses: &[IpAddr]) -> Self {
        let serving = spec.nodes.iter().filter(|node| node.kind.serves());
        let hosts = serving.map(|node| NameHost {
            node: node.id,
            site: node.site.clone(),
            public_addresses: node.public_addresses.clone(),
            peer_address: node.peer.ip(),
        });

        // All candidates have the same IP versions.
        let addresses = spec
            .candidates(ip)
            .take(1)
            .flat_map(|it| &it.public_addresses);
        Self {
            ip: ip.name.clone(),
            names: ip.record_names().collect(),
            kinds: addresses.copied().map(RecordType::of).collect(),
            hosts: hosts.collect(),
            former_addresses: former_addresses.to_vec(),
            is_spare: ip.is_spare(),
        }
    }

    /// Returns the name and type of each set of records that must point to the owner.
    pub(super) fn sets(&self) -> impl Iterator<Item = (&str, RecordType)> {
        let names = self.names.iter();
        names.flat_map(|name| self.kinds.iter().map(move |kind| (name.as_str(), *kind)))
    }

    /// Returns the value that a record of this type needs to point to a node.
    pub fn address_of(&self, node: NodeId, kind: RecordType) -> Option<IpAddr> {
        let host = self.hosts.iter().find(|host| host.node == node)?;
        let mut addresses = host.public_addresses.iter().copied();
        addresses.find(|address| RecordType::of(*address) == kind)
    }

    pub fn owner_of(&self, value: &str) -> ValueOwner {
        let Ok(address) = value.parse::<IpAddr>() else {
            return ValueOwner::Foreign;
        };

        let mut hosts = self.hosts.iter();
        match hosts.find(|host| host.public_addresses.contains(&address)) {
            Some(host) => ValueOwner::Node(host.node),
            None if self.former_addresses.contains(&address) => ValueOwner::FormerNode,
            None => ValueOwner::Foreign,
        }
    }
}
