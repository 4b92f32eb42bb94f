//! The dimensions in which the cluster grows, and their sizes.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode};
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{AnnounceMode, FloatingIpSpec, HumanDuration, RouteSpec, UpstreamSpec};

/// Number of upstreams in the series of routes. Every route uses them all.
const UPSTREAMS_OF_ROUTES: usize = 100;

/// One dimension. The others keep their usual size: five nodes, six upstreams, one route and one
/// floating IP.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Series {
    Upstreams,
    Routes,
    FloatingIps,
    InterfaceIps,
    EdgeNodes,
    SimulatedEdges,
    Rooms,
    Connections,
    InterfaceConnections,
}

impl Series {
    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Upstreams => "upstreams",
            Self::Routes => "routes",
            Self::FloatingIps => "floating IPs on loopback",
            Self::InterfaceIps => "floating IPs on an interface",
            Self::EdgeNodes => "edge nodes",
            Self::SimulatedEdges => "simulated edge nodes",
            Self::Rooms => "rooms in Redis",
            Self::Connections => "WebSockets at the owner",
            Self::InterfaceConnections => "WebSockets at an address on an interface",
        }
    }

    pub(super) const fn sizes(self) -> &'static [usize] {
        match self {
            Self::Upstreams => &[10, 2_500, 5_000, 9_900],
            Self::Routes => &[10, 500, 1_000],
            Self::FloatingIps | Self::InterfaceIps => &[1, 25, 50, 100],
            Self::EdgeNodes => &[4, 8, 16],
            Self::SimulatedEdges => &[25, 50, 100],
            Self::Rooms => &[100_000, 500_000, 1_000_000],
            Self::Connections | Self::InterfaceConnections => &[100, 4_500, 9_000],
        }
    }

    pub(super) fn network(self) -> NetworkMode {
        if matches!(self, Self::InterfaceIps | Self::InterfaceConnections) {
            NetworkMode::Lab
        } else {
            NetworkMode::Loopback
        }
    }

    pub(super) fn shape(self, size: usize) -> ClusterShape {
        let edge_nodes = if self == Self::EdgeNodes {
            size as u8
        } else {
            0
        };
        ClusterShape {
            edge_nodes,
            announce: AnnounceMode::Site,
            ..ClusterShape::default()
        }
    }

    pub(super) fn grow(self, spec: &mut ClusterSpec, size: usize) {
        match self {
            Self::Upstreams => add_upstreams(spec, size),
            Self::Routes => {
                add_upstreams(spec, UPSTREAMS_OF_ROUTES);
                let route = |n| {
                    let hosts = vec![format!("site-{n}.example.org")];
                    Some(RouteSpec {
                        hosts,
                        ..RouteSpec::new(format!("site-{n}").parse().ok()?)
                    })
                };
                spec.routes.splice(0..0, (1..size).filter_map(route));
            }
            Self::FloatingIps | Self::InterfaceIps => {
                let first = spec.floating_ips[0].clone();
                let Some(IpAddr::V4(address)) = first.address else {
                    return;
                };

                // On loopback only the first address has a relay, so the others are in a network
                // that nodes dial directly.
                let [a, b, ..] = address.octets();
                let ip = |n: usize| {
                    let address = Some(Ipv4Addr::new(a, b, 5, n as u8).into());
                    Some(FloatingIpSpec {
                        name: format!("ip-{n}").parse().ok()?,
                        address,
                        ..first.clone()
                    })
                };
                spec.floating_ips
                    .with_spares_mut()
                    .extend((1..size).filter_map(ip));
            }
            Self::EdgeNodes
            | Self::SimulatedEdges
            | Self::Rooms
            | Self::Connections
            | Self::InterfaceConnections => {}
        }
    }
}

/// Adds upstreams that refuse connections, up to this total, and probes all of them every 30 s.
fn add_upstreams(spec: &mut ClusterSpec, total: usize) {
    let upstream = |n: usize| {
        let address = format!("127.60.{}.{}:3500", n / 250, n % 250 + 1);
        Some(UpstreamSpec::new(
            format!("more-{n}").parse().ok()?,
            spec.sites[n % 2].name.clone(),
            address,
        ))
    };
    let more: Vec<_> = (spec.upstreams.len()..total).filter_map(upstream).collect();
    spec.upstreams.extend(more);
    spec.health.interval = HumanDuration(Duration::from_secs(30));
}
