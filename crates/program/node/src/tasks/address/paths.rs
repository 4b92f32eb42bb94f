//! Reads this host's network from the kernel. `twinsite-cluster-tasks` chooses the probes, and
//! judges the paths.

mod host_load;
mod sender;
mod traffic;
mod ways;

pub(crate) use sender::KernelProbeSender;
pub(crate) use traffic::LastTraffic;

use super::listening::local_ports;
use crate::tasks::shared::NodeShared;
use host_load::HostLoad;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;
use traffic::TrafficMeter;
use twinsite_cluster_tasks::{HostNetwork, HostSurvey};
use twinsite_controller::report::WayView;
use twinsite_floating_ip::{
    ClientPath, NetworkReading, host_networks, is_beyond_router, local_address,
    own_hardware_addresses, public_addresses,
};
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{ClusterSpec, FloatingIpName, InterfaceName, NodeId, State};
use twinsite_node_config::config::NodeConfig;
use twinsite_proxy::OwnNetworks;
use ways::SegmentProbes;

pub(in crate::tasks) struct KernelNetwork {
    shared: Arc<NodeShared>,
    config: NodeConfig,
    load: HostLoad,
    traffic: TrafficMeter,
    segments: SegmentProbes,
}

impl KernelNetwork {
    pub(in crate::tasks) fn new(shared: Arc<NodeShared>, config: NodeConfig) -> Self {
        Self {
            shared,
            config,
            load: HostLoad::default(),
            traffic: TrafficMeter::default(),
            segments: SegmentProbes::default(),
        }
    }

    /// Returns the floating IPs, and each node's configured and public addresses.
    fn cluster_addresses(&self, spec: &ClusterSpec) -> BTreeSet<IpAddr> {
        let public = self.shared.node.peers.public_addresses();
        let of_node = |node: &NodeSpec| {
            let configured = node.http.iter().chain([&node.peer]).map(SocketAddr::ip);
            configured.chain(public.of(node.id)).collect::<Vec<_>>()
        };
        let floating = spec
            .floating_ips
            .with_spares()
            .iter()
            .filter_map(|ip| ip.address);
        spec.nodes
            .iter()
            .flat_map(of_node)
            .chain(floating)
            .chain(spec.public_addresses())
            .collect()
    }

    /// Returns the local address of a name's probes.
    fn main_address(&self, name: &FloatingIpSpec) -> Option<IpAddr> {
        let state = self.shared.node.raft.state();
        let public = name.main_address_at(state.spec.as_ref()?.node(self.shared.node.me)?)?;
        Some(local_address(public).unwrap_or(public))
    }

    /// Returns the times of the last traffic. They change too often to be in `PathObservations`.
    pub(in crate::tasks) fn last_traffic(&self) -> LastTraffic {
        self.traffic.last.clone()
    }
}

impl HostNetwork for KernelNetwork {
    fn remote_address(&self, address: SocketAddr) -> Option<IpAddr> {
        Some(self.config.dial.resolve(address).ip()).filter(|address| !address.is_loopback())
    }

    /// Reads this host's addresses and load, and tells the proxy which addresses are no clients.
    ///
    /// `has_remote_address` tells whether any floating IP is reached at an address other than
    /// loopback. If not, nothing is read from the kernel and the result has no addresses. `is_busy`
    /// means that the load may delay or drop probes.
    fn survey(&mut self, spec: &ClusterSpec, has_remote_address: bool) -> HostSurvey {
        let nodes_addresses = self.shared.node.peers.public_addresses();
        let mut networks = Vec::new();

        // A cluster that runs only on loopback does not depend on this host's network.
        if has_remote_address {
            networks = host_networks();
            // The other nodes learn these addresses from this node's responses to their pings.
            nodes_addresses.set(self.shared.node.me, public_addresses());
            let hardware = self.shared.node.peers.hardware_addresses();
            hardware.set(self.shared.node.me, own_hardware_addresses());
            self.load.measure(Instant::now());
        }

        let addresses: BTreeSet<_> = networks.iter().map(|(address, _)| *address).collect();
        // Clients' connections show that an address is reachable, and the cluster's own probes must
        // not count as such.
        if let Some(proxy) = &self.shared.proxy {
            let mut cluster = self.cluster_addresses(spec);
            let segments: Vec<_> = networks.iter().map(|(_, network)| *network).collect();

            // A segment without any address of the cluster is internal to this host, like that of
            // its containers. No other host reaches a client there, so its connections cannot be
            // kept after a move. This host's own addresses are added only afterwards, because each
            // segment has one.
            let inner = segments
                .iter()
                .filter(|it| !cluster.iter().any(|address| it.contains(*address)))
                .copied()
                .collect();
            cluster.extend(&addresses);
            // The traffic meter needs the networks too, because it counts only clients beyond the
            // router.
            self.traffic.networks = OwnNetworks {
                cluster,
                segments,
                inner,
            };
            proxy.set_networks(self.traffic.networks.clone());
        }

        HostSurvey {
            addresses,
            is_busy: self.load.is_busy(),
        }
    }

    fn public_addresses(&self, node: NodeId) -> Vec<IpAddr> {
        self.shared.node.peers.public_addresses().of(node)
    }

    fn is_beyond_router(&self, address: IpAddr) -> Option<bool> {
        is_beyond_router(address)
    }

    fn client_paths(&mut self, ips: &[&FloatingIpSpec]) -> Vec<ClientPath> {
        let mut reading = NetworkReading::default();
        let read = |ip: &&FloatingIpSpec| {
            // A routed address is on an interface that carries no packets.
            let interface = if ip.reach().is_routed() {
                None
            } else {
                self.config.interface(ip)
            };
            let Some(address) = ip.address.or_else(|| self.main_address(ip)) else {
                return ClientPath::Unknown;
            };
            reading.client_path(address, interface.as_ref().map(InterfaceName::as_str))
        };
        ips.iter().map(read).collect()
    }

    fn ways(
        &mut self,
        state: &State,
        ips: &[&FloatingIpSpec],
    ) -> BTreeMap<FloatingIpName, WayView> {
        let me = self.shared.node.me;
        let frames = self.segments.poll(state, &self.config, me, ips);
        let mut reading = NetworkReading::default();

        let views = ips.iter().zip(frames).filter_map(|(ip, exchanges_frames)| {
            let address = ip.address.or_else(|| self.main_address(ip))?;
            let ports = local_ports(state.spec.as_ref()?, ip, me);
            let view = WayView {
                exchanges_frames,
                detours: ways::detours(&self.shared, state, &mut reading, address),
                has_stalled_handshakes: self.traffic.has_stalled_handshakes(&ports),
            };
            Some((ip.name.clone(), view))
        });
        views.collect()
    }

    fn measure_traffic(&mut self, ips: &[&FloatingIpSpec]) {
        let state = self.shared.node.raft.state();
        let Some(spec) = &state.spec else { return };
        let ports = ips
            .iter()
            .flat_map(|ip| local_ports(spec, ip, self.shared.node.me));
        self.traffic.measure(&ports.collect(), Instant::now());
    }
}
