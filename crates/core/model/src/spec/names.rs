//! Failover by DNS. See `docs/guides/dns-failover.md`.
//!
//! A *name* is a floating IP that has `records` instead of an address. It is a routed address whose
//! route is a DNS record: every candidate serves at its own public addresses, and the records point
//! to those of the owner.

use super::{ClusterSpec, DnsProviderKind, FloatingIpSpec, NodeSpec, ProviderKind, Reach};
use std::net::IpAddr;
use std::time::Duration;

/// The TTL of a record that the cluster creates. Cloudflare, Hetzner and OVH allow no less.
pub const NEW_RECORD_TTL: Duration = Duration::from_mins(1);

impl ProviderKind {
    /// Returns the DNS service of this provider, if it has one.
    pub const fn dns_service(self) -> Option<DnsProviderKind> {
        match self {
            Self::Ovh => Some(DnsProviderKind::Ovh),
            Self::Exec => Some(DnsProviderKind::Exec),
            Self::Cloudflare => Some(DnsProviderKind::Cloudflare),
            Self::HetznerCloud => Some(DnsProviderKind::HetznerCloud),
            Self::Rfc2136 => Some(DnsProviderKind::Rfc2136),
            Self::Loopback | Self::Netlink | Self::HetznerRobot | Self::Fixed => None,
        }
    }
}

impl FloatingIpSpec {
    pub const fn is_name(&self) -> bool {
        !self.records.is_empty()
    }

    /// Returns the addresses that clients use while a node is the owner.
    pub fn addresses_at<'a>(&'a self, node: &'a NodeSpec) -> &'a [IpAddr] {
        match self.reach() {
            Reach::Name => &node.public_addresses,
            Reach::Leased | Reach::Routed | Reach::Fixed => self.address.as_slice(),
        }
    }

    /// Returns the one of [`Self::addresses_at`] that is probed and shown. That is IPv4 if there is
    /// a choice, because many hosts have no IPv6.
    pub fn main_address_at(&self, node: &NodeSpec) -> Option<IpAddr> {
        let addresses = self.addresses_at(node).iter().copied();
        addresses.min_by_key(IpAddr::is_ipv6)
    }

    /// Returns the ports at which its nodes listen. A spare name has none, because it leads to the
    /// listeners of the name that it rehearses.
    pub fn listening_ports(&self) -> &[u16] {
        if self.is_name() && self.is_spare() {
            &[]
        } else {
            &self.ports
        }
    }

    /// Returns the host names of `records` in lower case, and without a final dot.
    pub fn record_names(&self) -> impl Iterator<Item = String> {
        let names = self.records.iter();
        names.map(|name| name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase())
    }

    /// Returns the address or the host names, for people.
    pub fn label(&self) -> String {
        match self.address {
            Some(address) => address.to_string(),
            None => self.records.join(", "),
        }
    }

    /// Returns the table of `node.toml` that has the credentials for its provider.
    pub fn credentials_table(&self) -> &'static str {
        match self.provider.dns_service() {
            Some(service) if self.is_name() => service.table(),
            _ => self.provider.as_str(),
        }
    }
}

impl ClusterSpec {
    /// Returns the floating IPs that have `records`, spares included.
    pub fn names(&self) -> impl Iterator<Item = &FloatingIpSpec> {
        self.floating_ips
            .with_spares()
            .iter()
            .filter(|ip| ip.is_name())
    }

    /// Returns the public addresses of all nodes.
    pub fn public_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let nodes = self.nodes.iter();
        nodes.flat_map(|node| &node.public_addresses).copied()
    }
}
