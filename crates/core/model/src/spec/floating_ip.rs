//! Floating IPs in the specification.

mod kinds;
mod list;

pub use kinds::{AddressRole, Reach};
pub use list::FloatingIps;

use super::values::cidr::Cidr;
use super::values::duration::HumanDuration;
use crate::ids::{FloatingIpName, InterfaceName, NodeName, SiteName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use strum::IntoStaticStr;

/// How a floating IP is moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
#[serde(rename_all = "kebab-case")]
pub enum ProviderKind {
    /// An address in one machine's loopback range, for the demo and for tests.
    Loopback,
    /// An address on the owner's interface, in a network that all hosts share: a LAN, or one that spans the
    /// sites. A public block in a vRack of OVH is lost with its region.
    Netlink,
    /// An IPv4 address that OVH routes to one server at a time, or `records` in a zone at OVH. The OVH API moves it.
    Ovh,
    /// A failover address of Hetzner's dedicated servers. The Robot API moves it.
    HetznerRobot,
    /// An address or `records` at another provider. A program supplied by the operator moves it.
    Exec,
    /// The own address of one host, which never moves. It is a second entrance, so it needs `joins` and `node`.
    Fixed,
    /// `records` in a zone at Cloudflare.
    Cloudflare,
    /// `records` in a zone at Hetzner. The Cloud API changes them.
    HetznerCloud,
    /// `records` at a name server that accepts signed updates, such as BIND or Knot.
    Rfc2136,
}

impl ProviderKind {
    /// Returns the name used in output, logs and files.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}

/// Behaviour of a floating IP's owner while it cannot confirm a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OnQuorumUnknown {
    /// Keep serving incoming traffic, without making changes.
    ServeFrozen,
    /// Finish the requests in progress, and accept no new ones.
    Drain,
    /// Stop when the lease expires.
    Stop,
}

/// Policy for returning an address to the preferred site automatically.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Failback {
    /// The same as `manual`.
    Never,
    /// Only a `switchover` returns the address to the preferred site.
    #[default]
    Manual,
    /// After the preferred site has been fully healthy for this duration.
    After(HumanDuration),
}

/// A public address that at most one node answers for, or a DNS name that points to one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FloatingIpSpec {
    /// The floating IP's name.
    pub name: FloatingIpName,
    /// The address. Required, except with `records`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// Instead of `address`: the host names whose A and AAAA records point to the owner's `public_addresses`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<String>,
    /// An earlier floating IP to which this address is a second entrance. Both lead to the instances at that one's site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joins: Option<FloatingIpName>,
    /// An earlier floating IP whose failover this address rehearses. Such a spare has no clients, and takes that one's provider, ports and sites.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spare_of: Option<FloatingIpName>,
    /// For `fixed`: the node whose host has the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// The TCP ports of the HTTP routes and the TCP routes. Required, except with `joins` or `spare_of`, which take the ports of the address that they name.
    #[serde(default)]
    pub ports: Vec<u16>,
    /// The subset of `ports` that uses TLS.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tls_ports: Vec<u16>,
    /// The mechanism that moves the address. Required, except with `spare_of`.
    #[serde(default = "ProviderKind::unnamed")]
    #[schemars(transform = without_default)]
    pub provider: ProviderKind,
    /// For a routed address: the block that contains it, which the provider moves as a whole. Default: the
    /// address moves alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub block: Option<Cidr>,
    /// For `netlink`: the interface on which the owner configures the address. For a routed address: the
    /// interface, usually `lo`, on which every possible owner configures it, unless the host's network
    /// configuration already does. A host can override the name in its `node.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<InterfaceName>,
    /// For `netlink`: the router for packets from this address, if the hosts' default route is not the way to its
    /// clients. Every possible owner gets a routing rule for it. Default: the host's own routes apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    /// With `gateway`: the network that contains the address, such as a block in a vRack. The owner reaches clients in
    /// it directly. Default: all packets from the address go to the gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Cidr>,
    /// The sites that may own the address, the preferred one first. Empty: all sites except witnesses, in their order.
    #[serde(default)]
    pub sites: Vec<SiteName>,
    /// Policy for returning the address to the preferred site.
    #[serde(default)]
    pub failback: Failback,
    /// Behaviour of the owner while it cannot confirm a quorum. `loopback` and `netlink` addresses allow only
    /// `stop`, because the network does not prevent two owners. Without a quorum the lease expires, and so
    /// does the right to serve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_quorum_unknown: Option<OnQuorumUnknown>,
    /// An IP address and TCP port beyond the router, to which every possible owner connects once a second. An owner
    /// that fails while another succeeds loses the address. Set it if no node is beyond the router. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe_target: Option<SocketAddr>,
}

impl FloatingIpSpec {
    /// Whether its owner goes on serving while there is no quorum.
    pub fn serves_without_quorum(&self) -> bool {
        self.reach().is_routed()
            && self
                .on_quorum_unknown
                .is_none_or(|policy| policy == OnQuorumUnknown::ServeFrozen)
    }

    /// Returns the port at which the cluster probes the address. It is the first port without TLS,
    /// so that a bad certificate does not look like a lost address.
    pub fn probe_port(&self) -> Option<u16> {
        self.ports
            .iter()
            .copied()
            .find(|port| !self.tls_ports.contains(port))
    }

    /// Returns the owner's effective behaviour while it cannot confirm a quorum.
    pub fn on_quorum_unknown(&self) -> OnQuorumUnknown {
        let usual = if self.reach().is_routed() {
            OnQuorumUnknown::ServeFrozen
        } else {
            OnQuorumUnknown::Stop
        };
        self.on_quorum_unknown.unwrap_or(usual)
    }

    pub fn has_ipv4_address(&self) -> bool {
        self.address.is_some_and(|address| address.is_ipv4())
    }

    /// Returns each port at the address. A name has none, because its addresses depend on the node.
    pub fn socket_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        let at = |port: &u16| Some(SocketAddr::new(self.address?, *port));
        self.ports.iter().filter_map(at)
    }
}

/// Hides a default that only stands for an omitted key.
fn without_default(schema: &mut schemars::Schema) {
    schema.remove("default");
}
