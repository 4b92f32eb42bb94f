//! The shape of a cluster on one machine, its network and its store.

use super::provider_plan::ProviderPlan;
use twinsite_model::spec::{AnnounceMode, ProbeKind};

/// The family of all addresses of a lab.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Family {
    /// IPv4 alone.
    #[default]
    Ipv4,
    /// IPv6 alone.
    Ipv6,
}

/// The size and features of a cluster. The default is two sites with two proxies and three meeting
/// instances each, plus a witness.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterShape {
    /// Proxy nodes at each of the two sites, 1 to 8.
    pub nodes_per_site: u8,
    /// Edge nodes at the first site, up to 120.
    pub edge_nodes: u8,
    /// Meeting instances at each of the two sites, up to 8.
    pub instances_per_site: u8,
    /// Which address the meeting instances announce.
    pub announce: AnnounceMode,
    /// Lab only: size in MiB of each node's own data file system. `None` uses this machine's disk.
    pub disk_mib: Option<u32>,
    /// Lab only: the family of all addresses. Loopback addresses are IPv4.
    pub family: Family,
    /// Whether the nodes also serve TLS on separate ports, with a certificate for `localhost`.
    pub https: bool,
    /// Lab only: a provider that routes the floating address. With `None`, the holder adds the
    /// address to its interface.
    pub provider: Option<ProviderPlan>,
    /// Whether the cluster manages a Redis at each site for meeting servers, with an endpoint on
    /// every proxy's host.
    pub managed_redis: bool,
    /// Whether the own address of the second site's first node is a second entrance.
    pub second_entrance: bool,
    /// Kind of the health probe.
    pub probe: ProbeKind,
}

impl Default for ClusterShape {
    fn default() -> Self {
        Self {
            nodes_per_site: 2,
            edge_nodes: 0,
            instances_per_site: 3,
            announce: AnnounceMode::Floating,
            disk_mib: None,
            family: Family::Ipv4,
            https: false,
            provider: None,
            managed_redis: false,
            second_entrance: false,
            probe: ProbeKind::SocketIo,
        }
    }
}

/// The kind of network that a cluster runs on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NetworkMode {
    /// Loopback addresses of this machine. No privileges are needed.
    #[default]
    Loopback,
    /// A private network on this machine, with a namespace for every host.
    Lab,
}

/// Which store keeps session placement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreChoice {
    /// A Redis of the cluster's own, started and stopped with it.
    OwnRedis,
    /// An existing Redis. Faults are never injected into it.
    OtherRedis(String),
    /// The table in the replicated state.
    Embedded,
}
