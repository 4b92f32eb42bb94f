//! The placement and addresses of a cluster on one machine.
//!
//! On loopback addresses, a cluster has one block `127.P.0.0/16`. The floating address is
//! `127.P.0.10`. Site number `s` uses `127.P.s.0/24`: node N at `.N`, meeting instance N at
//! `.(10+N)`, edge node N at `.(100+N)`, and Redis at the last site's `.9`. Site `a` reaches site
//! `b` through the WAN relay at `127.P.(10a+b).0/24`, and the floating address at `127.P.(10a).10`.
//! Clients use `127.(P+128).0.0/16`.
//!
//! A lab uses the same numbering without relays, in a public and a private network (`networks.rs`).

mod networks;
mod spec;

pub(crate) use networks::{DOMAIN, InterfaceAddress};

use crate::wan::{FloatingRelayedAddress, RelayedAddress};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use twinsite_drill::scenario::topology::{ClusterShape, Family, NetworkMode, StoreChoice};
use twinsite_model::dial::DialRule;
use twinsite_model::spec::{AnnounceMode, Cidr, NodeKind, ProbeKind};
use twinsite_model::{
    ClusterName, FloatingIpName, NodeId, NodeName, Profile, SiteName, UpstreamName,
};
use twinsite_provider_simulator::SimulatedProvider as Api;

/// The port of the consensus between nodes.
pub const PEER_PORT: u16 = 7100;
pub const API_PORT: u16 = 7101;
pub const METRICS_PORT: u16 = 7102;
/// The port on which nodes and the floating address serve HTTP.
pub const HTTP_PORT: u16 = 8080;
/// The HTTPS port, if TLS is enabled.
pub const HTTPS_PORT: u16 = 8443;
pub const MEETING_PORT: u16 = 3443;
/// The port of Redis, and of its endpoints.
pub const REDIS_PORT: u16 = 6379;
pub const MANAGED_REDIS_PORT: u16 = 6380;

/// The address blocks that a cluster can claim.
pub const BLOCKS: std::ops::RangeInclusive<u8> = 64..=119;
/// The third octet of the floating address.
const FLOATING_NETWORK: u8 = 0;

/// A node with its site and address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLayout {
    pub id: NodeId,
    pub name: NodeName,
    pub site: SiteName,
    /// The node's role.
    pub kind: NodeKind,
    /// The node's own address. In a lab it is the private one.
    pub ip: IpAddr,
}

/// A meeting instance with its site and address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceLayout {
    pub name: UpstreamName,
    pub site: SiteName,
    /// The instance's listen address.
    pub address: SocketAddr,
    /// The node whose host the instance shares to reach its Redis. `None` if it has its own host.
    pub beside: Option<NodeName>,
}

/// A whole cluster on one machine.
#[derive(Debug, Clone)]
pub struct Layout {
    /// The kind of network.
    pub ground: NetworkMode,
    /// The address family.
    pub family: Family,
    /// The second octet of the cluster's addresses.
    pub block: u8,
    pub cluster: ClusterName,
    /// The timings.
    pub profile: Profile,
    /// The sites, in the order of preference, the witness last.
    pub sites: Vec<SiteName>,
    pub nodes: Vec<NodeLayout>,
    /// The meeting instances.
    pub instances: Vec<InstanceLayout>,
    pub floating_ip: FloatingIpName,
    /// The floating address, with the HTTP port.
    pub floating: SocketAddr,
    /// Where session placement is kept.
    pub store: StoreChoice,
    /// Which address the meeting instances announce.
    pub announce: AnnounceMode,
    /// The folder with the client-facing certificate, `tls.pem` and `tls.key`. `None` without TLS.
    pub https: Option<PathBuf>,
    /// The provider API that moves the floating address, if a provider routes it.
    pub provider: Option<Api>,
    /// Whether the cluster manages a Redis at each site for meeting servers.
    pub managed_redis: bool,
    /// The node whose own address is a second entrance.
    pub entrance_node: Option<NodeName>,
    /// Kind of the health probe.
    pub probe: ProbeKind,
}

/// The floating address if a provider routes it. It is outside the hosts' networks.
const ROUTED: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 10));

/// The names of the sites; the last is the witness.
const SITES: [&str; 3] = ["gra", "sbg", "wit"];

// every argument below is built from the constants above and small numbers
#[allow(clippy::expect_used)]
fn name<T: std::str::FromStr<Err = twinsite_model::ids::NameError>>(text: &str) -> T {
    text.parse()
        .expect("lower-case letters, digits and dashes make a name")
}

impl Layout {
    /// The standard cluster on loopback, in a block of addresses.
    pub fn paired(block: u8, profile: Profile, shape: &ClusterShape, store: StoreChoice) -> Self {
        Self::on(NetworkMode::Loopback, block, profile, shape, store)
    }

    /// Returns the standard cluster. In a lab the block only appears in the cluster's name.
    pub fn on(
        ground: NetworkMode,
        block: u8,
        profile: Profile,
        shape: &ClusterShape,
        store: StoreChoice,
    ) -> Self {
        let family = match ground {
            NetworkMode::Loopback => Family::Ipv4,
            NetworkMode::Lab => shape.family,
        };
        let address =
            |network, host| networks::private_address(ground, family, block, network, host);
        let provider = if ground == NetworkMode::Lab {
            shape.provider.as_ref().map(|plan| plan.api)
        } else {
            None
        };

        let on_interface = networks::public_address(ground, family, block, FLOATING_NETWORK, 10);
        let floating = if provider.is_some() {
            ROUTED
        } else {
            on_interface
        };

        let sites: Vec<SiteName> = SITES.iter().map(|site| name(site)).collect();
        let mut nodes = Vec::new();

        let mut instances = Vec::new();
        for (site, number) in sites.iter().zip(1_u8..) {
            let witness = usize::from(number) == sites.len();
            let count = if witness {
                1
            } else {
                shape.nodes_per_site.clamp(1, 8)
            };

            for n in 1..=count {
                nodes.push(NodeLayout {
                    id: NodeId(nodes.len() as u64 + 1),
                    name: name(&format!("{site}-{n}")),
                    site: site.clone(),
                    kind: if witness {
                        NodeKind::Witness
                    } else {
                        NodeKind::Proxy
                    },
                    ip: address(number, n),
                });
            }

            for n in 1..=if witness {
                0
            } else {
                shape.instances_per_site.clamp(1, 8)
            } {
                let host = (n - 1) % count + 1;
                let own = SocketAddr::new(address(number, 10 + n), MEETING_PORT);
                let shared = SocketAddr::new(address(number, host), MEETING_PORT + u16::from(n));
                let shares = shape.managed_redis && ground == NetworkMode::Lab;
                instances.push(InstanceLayout {
                    name: name(&format!("{site}-meet-{n}")),
                    site: site.clone(),
                    address: if shares { shared } else { own },
                    beside: shape.managed_redis.then(|| name(&format!("{site}-{host}"))),
                });
            }
        }

        for n in 0..shape.edge_nodes.min(120) {
            let site = &sites[0];
            nodes.push(NodeLayout {
                id: NodeId(nodes.len() as u64 + 1),
                name: name(&format!("{site}-edge-{}", n + 1)),
                site: site.clone(),
                kind: NodeKind::Edge,
                ip: address(1, 101 + n),
            });
        }

        Self {
            ground,
            family,
            block,
            cluster: name(&format!("demo-{block}")),
            profile,
            entrance_node: shape
                .second_entrance
                .then(|| name(&format!("{}-1", sites[1]))),
            sites,
            nodes,
            instances,
            floating_ip: name("public"),
            floating: SocketAddr::new(floating, HTTP_PORT),
            store,
            announce: shape.announce,
            https: None, // no certificate exists yet
            provider,
            managed_redis: shape.managed_redis,
            probe: shape.probe,
        }
    }

    pub fn node(&self, name: &NodeName) -> Option<&NodeLayout> {
        self.nodes.iter().find(|node| node.name == *name)
    }

    pub fn nodes_at<'a>(&'a self, site: &'a SiteName) -> impl Iterator<Item = &'a NodeLayout> {
        self.nodes.iter().filter(move |node| node.site == *site)
    }

    /// The meeting instances of a site.
    pub fn instances_at<'a>(
        &'a self,
        site: &'a SiteName,
    ) -> impl Iterator<Item = &'a InstanceLayout> {
        self.instances
            .iter()
            .filter(move |instance| instance.site == *site)
    }

    pub fn serving_sites(&self) -> impl Iterator<Item = &SiteName> {
        self.sites
            .iter()
            .filter(|site| self.instances_at(site).next().is_some())
    }

    /// Returns the HTTP listener on a node's own public address.
    pub fn own_http(&self, node: &NodeLayout) -> SocketAddr {
        SocketAddr::new(self.public_address(node.ip), HTTP_PORT)
    }

    /// Returns the second entrance, with the HTTP port.
    pub fn second_entrance(&self) -> Option<SocketAddr> {
        Some(self.own_http(self.node(self.entrance_node.as_ref()?)?))
    }

    pub fn api(&self, node: &NodeLayout) -> SocketAddr {
        SocketAddr::new(node.ip, API_PORT)
    }

    /// The own address of a site, which its instances announce when they do not announce the
    /// floating one.
    pub fn site_address(&self, site: &SiteName) -> IpAddr {
        self.address(self.site_number(site), 100)
    }

    /// Returns the address that the instances of `site` should announce while `owner_site` holds
    /// the floating address.
    pub fn announced(&self, site: &SiteName, owner_site: Option<&SiteName>) -> IpAddr {
        match self.announce {
            AnnounceMode::Floating if owner_site == Some(site) => self.floating.ip(),
            _ => self.site_address(site),
        }
    }

    /// Where the cluster's own Redis listens.
    pub fn redis(&self) -> SocketAddr {
        let ip = networks::private_address(
            self.ground,
            self.family,
            self.block,
            self.sites.len() as u8,
            9,
        );
        SocketAddr::new(ip, REDIS_PORT)
    }

    /// Returns the node and listen address of each managed Redis. It runs on the first node of each
    /// site.
    pub fn managed_servers(&self) -> impl Iterator<Item = (&NodeLayout, SocketAddr)> {
        let sites = if self.managed_redis {
            self.serving_sites().collect()
        } else {
            Vec::new()
        };
        let first = sites
            .into_iter()
            .filter_map(|site| self.nodes_at(site).next());
        first.map(|node| (node, SocketAddr::new(node.ip, MANAGED_REDIS_PORT)))
    }

    /// Where meeting servers on a node's host find their Redis, if the cluster manages one.
    pub fn endpoint(&self, node: &NodeLayout) -> Option<SocketAddr> {
        let ip = match self.ground {
            NetworkMode::Loopback => node.ip,
            NetworkMode::Lab => Ipv4Addr::LOCALHOST.into(),
        };
        (self.managed_redis && node.kind.serves()).then_some(SocketAddr::new(ip, REDIS_PORT))
    }

    /// Where this instance finds its Redis, if the cluster manages one.
    pub fn endpoint_of(&self, instance: &InstanceLayout) -> Option<SocketAddr> {
        self.endpoint(self.node(instance.beside.as_ref()?)?)
    }

    /// The URL of the session store, if it is a Redis.
    pub fn redis_url(&self) -> Option<String> {
        match &self.store {
            StoreChoice::OwnRedis => Some(format!("redis://{}/0", self.redis())),
            StoreChoice::OtherRedis(url) => Some(url.clone()),
            StoreChoice::Embedded => None,
        }
    }

    /// A site's number, from 1.
    pub fn site_number(&self, site: &SiteName) -> u8 {
        self.sites
            .iter()
            .position(|known| known == site)
            .map_or(0, |index| index as u8 + 1)
    }

    /// The dial map of the nodes of a site.
    pub fn dial_rules(&self, from: &SiteName) -> Vec<DialRule> {
        if self.ground == NetworkMode::Lab {
            return Vec::new();
        }

        let others = self.sites.iter().filter(|site| *site != from);
        let to_others = others.map(|to| DialRule {
            prefix: network(self.block, self.site_number(to)),
            via: network(self.block, self.view(from, to)),
        });
        let to_floating = DialRule {
            prefix: network(self.block, FLOATING_NETWORK),
            via: network(self.block, 10 * self.site_number(from)),
        };
        to_others.chain([to_floating]).collect()
    }

    /// Returns the address through which each site's nodes reach the floating address, wherever it
    /// is held.
    pub fn floating_relayed_addresses(&self) -> Vec<FloatingRelayedAddress> {
        let (NetworkMode::Loopback, IpAddr::V4(floating)) = (self.ground, self.floating.ip())
        else {
            return Vec::new();
        };

        let [.., host] = floating.octets();
        let passages = self.sites.iter().map(|from| FloatingRelayedAddress {
            from: from.clone(),
            via: SocketAddr::new(
                self.address(10 * self.site_number(from), host),
                self.floating.port(),
            ),
            target: self.floating,
        });
        passages.collect()
    }

    /// Returns the address that nodes of site `from` dial to reach `address` at site `to`.
    pub fn seen_from(&self, from: &SiteName, to: &SiteName, address: SocketAddr) -> SocketAddr {
        match address.ip() {
            IpAddr::V4(ip) if from != to && self.ground == NetworkMode::Loopback => {
                let [first, block, _, host] = ip.octets();
                let ip = Ipv4Addr::new(first, block, self.view(from, to), host);
                SocketAddr::new(ip.into(), address.port())
            }
            _ => address,
        }
    }

    fn view(&self, from: &SiteName, to: &SiteName) -> u8 {
        10 * self.site_number(from) + self.site_number(to)
    }

    /// Every address that some site dials across the WAN.
    pub fn relayed_addresses(&self) -> Vec<RelayedAddress> {
        let mut passages = Vec::new();
        if self.ground == NetworkMode::Lab {
            return passages;
        }

        let pairs = self
            .sites
            .iter()
            .flat_map(|from| self.sites.iter().map(move |to| (from, to)));

        for (from, to) in pairs.filter(|(from, to)| from != to) {
            let mut targets = Vec::new();
            for node in self.nodes_at(to) {
                let ports = [
                    Some(PEER_PORT),
                    Some(API_PORT),
                    node.kind.serves().then_some(HTTP_PORT),
                ];
                targets.extend(
                    ports
                        .into_iter()
                        .flatten()
                        .map(|port| SocketAddr::new(node.ip, port)),
                );
            }

            targets.extend(self.instances_at(to).map(|instance| instance.address));
            targets.extend(
                self.managed_servers()
                    .filter(|(node, _)| node.site == *to)
                    .map(|(_, address)| address),
            );
            if self.store == StoreChoice::OwnRedis && Some(to) == self.sites.last() {
                targets.push(self.redis());
            }
            passages.extend(targets.into_iter().map(|target| RelayedAddress {
                from: from.clone(),
                to: to.clone(),
                via: self.seen_from(from, to, target),
                target,
            }));
        }

        passages
    }

    /// The addresses at which a node is reached, from its own site and from the others.
    pub fn addresses_of(&self, node: &NodeLayout) -> Vec<IpAddr> {
        let own = SocketAddr::new(node.ip, 0);
        let mut seen: Vec<_> = self
            .sites
            .iter()
            .map(|from| self.seen_from(from, &node.site, own).ip())
            .collect();
        seen.dedup(); // in a lab it is the same from everywhere
        seen
    }
}

pub(crate) fn host_prefix(address: IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 })
}

#[allow(clippy::expect_used)] // built from numbers
fn network(block: u8, network: u8) -> Cidr {
    format!("127.{block}.{network}.0/24")
        .parse()
        .expect("four numbers and a length make a prefix")
}

#[cfg(test)]
mod tests;
