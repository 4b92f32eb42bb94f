//! Measures the network path between clients and each floating IP, as a candidate and as an outside observer.

mod host_load;
mod own_path;
mod probes;
mod traffic;

pub(crate) use traffic::LastTraffic;

use crate::tasks::shared::NodeShared;
use host_load::HostLoad;
use own_path::OwnPath;
use probes::{PathProbes, ProbeTarget};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use traffic::TrafficMeter;
use twinsite_cluster_tasks::PATH_CHECK_INTERVAL;
use twinsite_controller::{FaultKind, ObserverView, PathFault, PathQuality, PathView};
use twinsite_floating_ip::{NetworkReading, host_networks, is_beyond_router, public_addresses};
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{ClusterSpec, FloatingIpName, InterfaceName, NodeId, State};
use twinsite_node_config::config::NodeConfig;
use twinsite_proxy::OwnNetworks;

/// Interval at which the host's addresses, its load and the targets of the probes are updated.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// This node's findings about the paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PathFindings {
    /// For each address that this node may own, its own path to clients.
    pub own: BTreeMap<FloatingIpName, PathView>,
    /// For each address, this node's view from outside.
    pub observed: BTreeMap<FloatingIpName, ObserverView>,
    /// Whether the host carries so much traffic or work that probes may be lost or late.
    pub is_busy: bool,
}

impl PathFindings {
    /// Returns the faults that need no comparison with another candidate.
    pub(crate) fn certain_faults(&self) -> impl Iterator<Item = (FloatingIpName, String)> {
        self.own.iter().filter_map(|(ip, path)| match path {
            PathView::Broken { fault, why } if fault.is_certain() => Some((ip.clone(), why.clone())),
            _ => None,
        })
    }
}

/// Keeps the findings up to date.
pub(crate) struct PathMonitor {
    shared: Arc<NodeShared>,
    config: NodeConfig,
    found: watch::Sender<Arc<PathFindings>>,
    probes: PathProbes,
    load: HostLoad,
    traffic: TrafficMeter,
    own: BTreeMap<FloatingIpName, OwnPath>,
    observers: BTreeMap<FloatingIpName, Observer>,
    surveyed_at: Option<Instant>,
}

/// This node as an observer of one address.
#[derive(Default)]
struct Observer {
    beyond_router: Option<bool>,
    address: Option<ProbeTarget>,
    candidates: Vec<(NodeId, ProbeTarget)>,
    candidate_ports: Vec<((NodeId, u16), ProbeTarget)>,
    probe_target: Option<ProbeTarget>,
}

impl PathMonitor {
    /// Creates the monitor, and a receiver for its findings.
    pub(crate) fn new(
        shared: Arc<NodeShared>,
        config: NodeConfig,
    ) -> (Self, watch::Receiver<Arc<PathFindings>>) {
        let (found, receiver) = watch::channel(Arc::default());
        let probes = PathProbes::new(config.dial.clone());
        let (load, traffic, own, observers) = Default::default();
        (Self { shared, config, found, probes, load, traffic, own, observers, surveyed_at: None }, receiver)
    }

    /// Returns the times of the last traffic. They change too often to be among the findings.
    pub(crate) fn last_traffic(&self) -> LastTraffic {
        self.traffic.last.clone()
    }

    /// Measures until cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        loop {
            // A query of the kernel may block for a long time. It must not delay other tasks.
            let measured = tokio::task::spawn_blocking(move || {
                self.measure();
                self
            });
            let Ok(this) = measured.await else { return };
            self = this;
            let pause = if self.observers.is_empty() { SURVEY_INTERVAL } else { PATH_CHECK_INTERVAL };
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    fn measure(&mut self) {
        let (state, now) = (self.shared.raft.state(), Instant::now());
        let Some(spec) = &state.spec else { return };
        if self.surveyed_at.is_none_or(|at| now - at >= SURVEY_INTERVAL) {
            self.surveyed_at = Some(now);
            self.survey(&state, spec, now);
        }
        let found = PathFindings {
            own: self.own_paths(spec, now),
            observed: self.observed(),
            is_busy: self.load.is_busy(),
        };
        self.announce_again(&found);
        self.found.send_if_modified(|known| {
            let changed = **known != found;
            if changed {
                *known = Arc::new(found);
            }
            changed
        });
        let is_owned =
            |ip: &&FloatingIpSpec| state.owner(&ip.name).is_some_and(|it| it.node == self.shared.me);
        let owned =
            spec.floating_ips.iter().filter(is_owned).filter(|ip| self.observers.contains_key(&ip.name));
        let ports =
            owned.flat_map(|ip| ip.ports.iter().map(|port| SocketAddr::new(ip.address, *port))).collect();
        self.traffic.measure(&ports, now);
    }

    /// Announces the held addresses whose path has just returned, or whose observers fail.
    fn announce_again(&self, found: &PathFindings) {
        let (before, unreached) =
            (Arc::clone(&self.found.borrow()), self.shared.controller_task.health_digest().unreached);
        let returned = found
            .own
            .iter()
            .filter(|(ip, path)| **path == PathView::Good && before.own.get(ip) != Some(path));
        for held in returned.map(|(ip, _)| ip).chain(&unreached).filter_map(|ip| self.shared.ip_driver.of(ip))
        {
            held.announce_again();
        }
    }

    /// Returns the address that a connection to a floating IP is really made to, unless it stays on this machine.
    fn remote_address(&self, ip: &FloatingIpSpec) -> Option<IpAddr> {
        let address = self.config.dial.resolve(SocketAddr::new(ip.address, *ip.ports.first()?)).ip();
        (!address.is_loopback()).then_some(address)
    }

    fn is_candidate(&self, spec: &ClusterSpec, ip: &FloatingIpSpec) -> bool {
        spec.candidates(ip).any(|node| node.id == self.shared.me)
    }

    /// Reads the host's addresses and load, and chooses the targets of the probes.
    fn survey(&mut self, state: &State, spec: &ClusterSpec, now: Instant) {
        let measured = spec.floating_ips.iter().filter_map(|ip| Some((ip, self.remote_address(ip)?)));
        let measured: Vec<_> = measured.collect();
        let (me, known) = (self.shared.me, self.shared.peers.public_addresses());
        let mut networks = Vec::new();
        if !measured.is_empty() {
            networks = host_networks();
            known.set(me, public_addresses());
            self.load.measure(now);
        }
        let local: BTreeSet<_> = networks.iter().map(|(address, _)| *address).collect();
        if let Some(proxy) = &self.shared.proxy {
            let of_node = |node: &NodeSpec| {
                node.http
                    .iter()
                    .chain([&node.peer])
                    .map(SocketAddr::ip)
                    .chain(known.of(node.id))
                    .collect::<Vec<_>>()
            };
            let cluster =
                spec.nodes.iter().flat_map(of_node).chain(spec.floating_ips.iter().map(|ip| ip.address));
            let segments = networks.iter().map(|(_, network)| *network).collect();
            self.traffic.networks =
                OwnNetworks { cluster: cluster.chain(local.iter().copied()).collect(), segments };
            proxy.set_networks(self.traffic.networks.clone());
        }
        let mut before = std::mem::take(&mut self.observers);
        let mut targets = BTreeSet::new();
        for (ip, address) in measured {
            let mut observer = before.remove(&ip.name).unwrap_or_default();
            // An observer that has lost its route was still beyond the router.
            observer.beyond_router = is_beyond_router(address).or(observer.beyond_router);
            self.choose_targets(state, spec, ip, &local, &mut observer);
            targets.extend(
                observer.address.into_iter().chain(observer.candidates.iter().map(|(_, target)| *target)),
            );
            targets.extend(
                observer.candidate_ports.iter().map(|(_, target)| *target).chain(observer.probe_target),
            );
            self.observers.insert(ip.name.clone(), observer);
        }
        self.probes.configure(targets);
    }

    /// Only voters send large probes, so that many edge nodes do not multiply them.
    fn choose_targets(
        &self,
        state: &State,
        spec: &ClusterSpec,
        ip: &FloatingIpSpec,
        local: &BTreeSet<IpAddr>,
        observer: &mut Observer,
    ) {
        let (me, owner) = (self.shared.me, state.owner(&ip.name));
        let is_here = owner.is_some_and(|owner| owner.node == me)
            || (ip.provider.is_routed() && self.is_candidate(spec, ip));
        let port =
            ip.probe_port().filter(|_| !is_here && spec.node(me).is_some_and(|node| node.kind.votes()));
        observer.address = port
            .zip(owner)
            .map(|(port, owner)| ProbeTarget::Floating((ip.address, port).into(), owner.token));
        observer.probe_target = ip.probe_target.and_then(|at| match ip.gateway {
            Some(_) => is_here.then_some(ProbeTarget::HandshakeFrom(ip.address, at)),
            None => self.is_candidate(spec, ip).then_some(ProbeTarget::Handshake(at)),
        });
        (observer.candidates, observer.candidate_ports) = Default::default();
        // With a gateway of its own, the address does not take the way of the hosts' addresses.
        let Some(port) = port.filter(|_| ip.gateway.is_none()) else { return };
        let running = self.shared.reachable_nodes();
        for node in spec.candidates(ip).filter(|node| node.id != me && running.contains(&node.id)) {
            let mut addresses = self.shared.peers.public_addresses().of(node.id).into_iter();
            let Some(address) = addresses.find(|it| is_comparable(*it, ip.address) && !local.contains(it))
            else {
                continue;
            };
            // Without a listener, the host's refusal answers the probe.
            let first = node.http.iter().find(|at| at.ip() == address).map_or(port, SocketAddr::port);
            observer.candidates.push((node.id, ProbeTarget::Host((address, first).into())));
            let others = ip.ports.iter().filter(|port| **port != first);
            observer.candidate_ports.extend(
                others.map(|port| ((node.id, *port), ProbeTarget::HostPort((address, *port).into()))),
            );
        }
    }

    fn own_paths(&mut self, spec: &ClusterSpec, now: Instant) -> BTreeMap<FloatingIpName, PathView> {
        let (mut reading, mut before) = (NetworkReading::default(), std::mem::take(&mut self.own));
        let (mut views, mut silent_target) = (BTreeMap::new(), None);
        for ip in &spec.floating_ips {
            let Some(observer) = self.observers.get(&ip.name).filter(|_| self.is_candidate(spec, ip)) else {
                continue;
            };
            // A routed address is on an interface that carries no packets.
            let interface = self.config.interface(ip).filter(|_| !ip.provider.is_routed());
            let local = reading.client_path(ip.address, interface.as_ref().map(InterfaceName::as_str));
            let target = ip.probe_target.zip(observer.probe_target.map(|it| self.probes.quality(it)));
            let mut path = before.remove(&ip.name).unwrap_or_default();
            let view = match path.judge(local, target, now) {
                // No standby can make the same probe, so a dead target looks alike. It only raises the alarm.
                PathView::Broken { fault: PathFault::TargetSilent, .. } if ip.gateway.is_some() => {
                    PathView::Unknown
                }
                view => view,
            };
            views.insert(ip.name.clone(), view);
            silent_target = silent_target.or_else(|| path.silent_target(target, now));
            self.own.insert(ip.name.clone(), path);
        }
        self.shared.faults.set(FaultKind::ProbeTarget, silent_target);
        views
    }

    fn observed(&self) -> BTreeMap<FloatingIpName, ObserverView> {
        let probes = &self.probes;
        let views = self.observers.iter().map(|(ip, observer)| {
            let view = ObserverView {
                beyond_router: observer.beyond_router,
                quality: observer.address.map_or(PathQuality::Unknown, |target| probes.quality(target)),
                candidates: observer
                    .candidates
                    .iter()
                    .map(|(node, target)| (*node, probes.quality(*target)))
                    .collect(),
                candidate_ports: observer
                    .candidate_ports
                    .iter()
                    .map(|(key, target)| (*key, probes.quality(*target)))
                    .collect(),
                ..ObserverView::default()
            };
            (ip.clone(), view)
        });
        views.collect()
    }
}

/// Whether probes of a host's own address can stand for those of a floating IP. A private address behind a NAT may
/// belong to an unrelated host at the observer's site.
fn is_comparable(own: IpAddr, floating: IpAddr) -> bool {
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
        let compares =
            |own: &str, floating: &str| is_comparable(own.parse().unwrap(), floating.parse().unwrap());
        assert!(compares("198.51.100.2", "203.0.113.10") && compares("10.1.0.2", "10.1.0.10"));
        for own in ["10.1.0.2", "100.64.0.2", "100.127.255.2", "2001:db8::2"] {
            assert!(!compares(own, "203.0.113.10"), "{own}");
        }
        assert!(compares("100.128.0.2", "203.0.113.10") && !compares("fd00::2", "2001:db8::10"));
    }
}
