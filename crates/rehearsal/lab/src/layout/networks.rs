//! The networks of a lab, and their addresses. `S` is a site's number, and `H` a host's number
//! there.
//!
//! | network | IPv4 | IPv6 | members |
//! |---|---|---|---|
//! | public | `10.88.S.H/17` | `fd88::S:H/64` | the hosts of the serving sites, and the floating address |
//! | remote | `10.88.192.H/24` | `fd88:0:0:2::H/64` | the hosts of the witness's site |
//! | clients | `10.88.128.0/18` | `fd88:0:0:1::/64` | the clients, and a provider's API |
//! | private | `10.89.S.H/16` | `fd89::S:H/64` | all hosts: peers, API, metrics, upstreams, Redis and the resolver |
//!
//! A router connects the first three. On loopback addresses, a host's public and private address
//! are the same.

use super::{FLOATING_NETWORK, InstanceLayout, Layout};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use twinsite_drill::scenario::topology::{Family, NetworkMode};
use twinsite_model::SiteName;

/// The first two octets of a lab's public and private addresses.
const PUBLIC: [u8; 2] = [10, 88];
const PRIVATE: [u8; 2] = [10, 89];
/// The first group of an IPv6 lab's public and private addresses.
const PUBLIC_V6: u16 = 0xfd88;
const PRIVATE_V6: u16 = 0xfd89;
/// The lowest third octet of the clients' addresses in a lab.
const CLIENTS: u8 = 128;
/// The third octet of the remote network.
const REMOTE: u8 = 192;
/// Offset of the clients' loopback block from the cluster's.
const CLIENT_BLOCK_OFFSET: u8 = 128;

/// The DNS domain of a lab. RFC 6761 reserves `test`.
pub(crate) const DOMAIN: &str = "lab.test";

/// An address with the prefix length of its network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InterfaceAddress {
    pub(crate) ip: IpAddr,
    pub(crate) bits: u8,
}

impl fmt::Display for InterfaceAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.bits)
    }
}

impl Layout {
    /// The address of client number `n`, of 16,000.
    pub fn client(&self, n: usize) -> IpAddr {
        let high = (n / 250 % 64) as u8;
        let low = (n % 250) as u8 + 1;
        match self.ground {
            NetworkMode::Loopback => {
                Ipv4Addr::new(127, self.block + CLIENT_BLOCK_OFFSET, high, low).into()
            }
            NetworkMode::Lab => self.client_address(high, low),
        }
    }

    fn client_address(&self, high: u8, low: u8) -> IpAddr {
        match self.family {
            Family::Ipv4 => self.address(CLIENTS + high, low),
            Family::Ipv6 => Ipv6Addr::new(PUBLIC_V6, 0, 0, 1, 0, 0, high.into(), low.into()).into(),
        }
    }

    /// Returns the source address for requests to private addresses. A lab's resolver listens there
    /// too.
    pub fn operator(&self) -> IpAddr {
        match self.ground {
            NetworkMode::Loopback => self.client(15_998),
            NetworkMode::Lab => private_address(self.ground, self.family, self.block, 0, 1),
        }
    }

    /// Returns the public address of the host that has this private address.
    pub fn public_address(&self, private: IpAddr) -> IpAddr {
        let [.., network, host] = match private {
            IpAddr::V4(ip) => ip.octets(),
            IpAddr::V6(ip) => [0, 0, ip.octets()[13], ip.octets()[15]],
        };
        match self.ground {
            NetworkMode::Loopback => private,
            NetworkMode::Lab if usize::from(network) == self.sites.len() => {
                self.remote_address(host)
            }
            NetworkMode::Lab => self.address(network, host),
        }
    }

    fn remote_address(&self, host: u8) -> IpAddr {
        match self.family {
            Family::Ipv4 => self.address(REMOTE, host),
            Family::Ipv6 => Ipv6Addr::new(PUBLIC_V6, 0, 0, 2, 0, 0, 0, host.into()).into(),
        }
    }

    /// Whether a lab's router separates this site from the public network.
    pub(crate) fn is_remote(&self, site: &SiteName) -> bool {
        self.sites.last() == Some(site)
    }

    /// Returns the name under which a lab's resolver knows an instance.
    pub(crate) fn host_name(instance: &InstanceLayout) -> String {
        format!("{}.{DOMAIN}", instance.name)
    }

    pub(crate) fn client_network(&self) -> InterfaceAddress {
        self.with_bits(self.client_address(0, 0), 18)
    }

    /// Returns the address of a provider's API, of the webhook, and of clients that choose no
    /// source address.
    pub(crate) fn outside(&self) -> IpAddr {
        self.client_address(63, 254)
    }

    /// Returns the router's address in the public network.
    pub(crate) fn gateway(&self) -> InterfaceAddress {
        self.with_bits(self.address(FLOATING_NETWORK, 1), 17)
    }

    pub(crate) fn public_network(&self) -> InterfaceAddress {
        InterfaceAddress {
            ip: self.address(0, 0),
            ..self.gateway()
        }
    }

    /// Returns the router's address for the hosts of a site.
    pub(crate) fn gateway_of(&self, site: &SiteName) -> InterfaceAddress {
        if self.is_remote(site) {
            self.with_bits(self.remote_address(254), 24)
        } else {
            self.gateway()
        }
    }

    /// Returns a private address with its prefix length.
    pub(crate) fn in_private_network(&self, ip: IpAddr) -> InterfaceAddress {
        self.with_bits(ip, 16)
    }

    /// Returns the source address of the prober. It is in the public network, so that a host needs
    /// no route to it.
    pub(crate) fn prober_address(&self) -> IpAddr {
        self.address(FLOATING_NETWORK, 2)
    }

    fn with_bits(&self, ip: IpAddr, ipv4_bits: u8) -> InterfaceAddress {
        InterfaceAddress {
            ip,
            bits: if self.family == Family::Ipv4 {
                ipv4_bits
            } else {
                64
            },
        }
    }

    pub(super) fn address(&self, network: u8, host: u8) -> IpAddr {
        public_address(self.ground, self.family, self.block, network, host)
    }
}

pub(super) fn public_address(
    ground: NetworkMode,
    family: Family,
    block: u8,
    network: u8,
    host: u8,
) -> IpAddr {
    address((PUBLIC, PUBLIC_V6), ground, family, [block, network, host])
}

pub(super) fn private_address(
    ground: NetworkMode,
    family: Family,
    block: u8,
    network: u8,
    host: u8,
) -> IpAddr {
    address(
        (PRIVATE, PRIVATE_V6),
        ground,
        family,
        [block, network, host],
    )
}

fn address(
    ([first, second], group): ([u8; 2], u16),
    ground: NetworkMode,
    family: Family,
    [block, network, host]: [u8; 3],
) -> IpAddr {
    match (ground, family) {
        (NetworkMode::Loopback, _) => Ipv4Addr::new(127, block, network, host).into(),
        (NetworkMode::Lab, Family::Ipv4) => Ipv4Addr::new(first, second, network, host).into(),
        (NetworkMode::Lab, Family::Ipv6) => {
            Ipv6Addr::new(group, 0, 0, 0, 0, 0, network.into(), host.into()).into()
        }
    }
}
