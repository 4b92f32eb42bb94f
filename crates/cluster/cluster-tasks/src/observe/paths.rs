//! Measures the network path between clients and each floating IP, as a candidate and as an outside
//! observer.
//!
//! A candidate judges its own way to the clients. An observer probes the address, and the
//! candidates' own addresses, from another host. Only an observer beyond the router takes the way
//! of real clients.

mod entrance_links;
mod own_path;
pub(crate) mod quality;
mod series;
mod targets;

use super::isolation;
use super::sender::ProbeSender;
use crate::context::NodeContext;
use crate::peer::peers::PeerRpc;
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use entrance_links::EntranceLinks;
use own_path::OwnPath;
use quality::PATH_CHECK_INTERVAL;
use series::PathProbes;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use targets::{Targets, is_comparable};
use tokio::sync::watch;
use twinsite_controller::report::WayView;
use twinsite_controller::{FaultKind, ObserverView, PathFault, PathQuality, PathView};
use twinsite_floating_ip::ClientPath;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{BootTime, ClusterSpec, FloatingIpName, NodeId, State};

/// Interval at which the host's addresses, its load and the targets of the probes are updated.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// The kernel's facts about this host's network. Any call may block.
pub trait HostNetwork: Send + 'static {
    /// Returns the destination after the node's configured address translations, or `None` if that
    /// is a loopback address.
    fn remote_address(&self, address: SocketAddr) -> Option<IpAddr>;
    /// Reads the host's addresses and load. Without a remote address, they are not needed.
    fn survey(&mut self, spec: &ClusterSpec, has_remote_address: bool) -> HostSurvey;
    /// Returns the addresses from which another node sends through its default routes.
    fn public_addresses(&self, node: NodeId) -> Vec<IpAddr>;
    /// Whether packets to an address pass a router; `None` without a route.
    fn is_beyond_router(&self, address: IpAddr) -> Option<bool>;
    /// Returns the carrier, route and gateway of each address, in order.
    fn client_paths(&mut self, ips: &[&FloatingIpSpec]) -> Vec<ClientPath>;
    /// Tests the link and the way back for addresses that this node may own. It is called once a
    /// second.
    fn ways(&mut self, state: &State, ips: &[&FloatingIpSpec])
    -> BTreeMap<FloatingIpName, WayView>;
    /// Records which ports of these floating IPs have traffic.
    fn measure_traffic(&mut self, ips: &[&FloatingIpSpec]);
}

/// The slowly changing facts about a host.
#[derive(Debug, Default)]
pub struct HostSurvey {
    pub addresses: BTreeSet<IpAddr>,
    /// Whether the host carries so much traffic or work that probes may be lost or late.
    pub is_busy: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PathObservations {
    /// For each address that this node may own, its own path to clients.
    pub own: BTreeMap<FloatingIpName, PathView>,
    /// Further tests of those paths.
    pub ways: BTreeMap<FloatingIpName, WayView>,
    /// For each address, this node's view from outside.
    pub observed: BTreeMap<FloatingIpName, ObserverView>,
    /// Whether the host carries so much traffic or work that probes may be lost or late.
    pub is_busy: bool,
}

impl PathObservations {
    /// Returns the faults that need no comparison with another candidate.
    pub fn certain_faults(&self) -> impl Iterator<Item = (FloatingIpName, String)> {
        self.own.iter().filter_map(|(ip, path)| match path {
            PathView::Broken { fault, why } if fault.is_certain() => {
                Some((ip.clone(), why.clone()))
            }
            _ => None,
        })
    }
}

/// Keeps the observations up to date.
pub struct PathMonitor<M: NodeRuntime, P: PeerRpc, N> {
    context: Arc<NodeContext<M, P>>,
    network: N,
    found: watch::Sender<Arc<PathObservations>>,
    sender: Arc<dyn ProbeSender>,
    probes: PathProbes,
    is_busy: bool,
    own: BTreeMap<FloatingIpName, OwnPath>,
    ways: BTreeMap<FloatingIpName, WayView>,
    observers: BTreeMap<FloatingIpName, Observer>,
    entrance_links: EntranceLinks,
    surveyed_at: Option<BootTime>,
    started_at: BootTime,
}

/// This node's probes for one measured address. The owner has an entry too, but probes at most the
/// `probe_target`.
struct Observer {
    beyond_router: Option<bool>,
    targets: Targets,
}

impl<M: NodeRuntime, P: PeerRpc, N: HostNetwork> PathMonitor<M, P, N> {
    pub fn new(context: Arc<NodeContext<M, P>>, network: N, sender: Arc<dyn ProbeSender>) -> Self {
        Self {
            context,
            network,
            found: watch::Sender::default(),
            probes: PathProbes::new(Arc::clone(&sender)),
            sender,
            is_busy: false,
            own: BTreeMap::new(),
            ways: BTreeMap::new(),
            observers: BTreeMap::new(),
            entrance_links: EntranceLinks::default(),
            surveyed_at: None,
            started_at: M::boot_now(),
        }
    }

    /// Subscribes to the observations.
    pub fn observations(&self) -> watch::Receiver<Arc<PathObservations>> {
        self.found.subscribe()
    }

    /// Measures until the node stops.
    pub(crate) async fn run(mut self) {
        let stop = self.context.stop.clone();
        while !stop.is_cancelled() {
            let measured = M::run_blocking(move || {
                self.measure();
                self
            });
            let Some(this) = measured.await else { return };

            self = this;
            record_task_progress();
            let pause = if self.observers.is_empty() {
                SURVEY_INTERVAL
            } else {
                PATH_CHECK_INTERVAL
            };
            stop.run_until_cancelled(M::next_round(pause)).await;
        }
    }

    /// Runs one round: judges all paths, and publishes the observations if they have changed. It
    /// also samples the client traffic at the addresses that this node owns.
    fn measure(&mut self) {
        let state = self.context.raft.state();
        let now = M::boot_now();
        let Some(spec) = &state.spec else { return };

        if self
            .surveyed_at
            .is_none_or(|at| now.since(at) >= SURVEY_INTERVAL)
        {
            self.surveyed_at = Some(now);
            self.survey(&state, spec);
            self.ways = self.network.ways(&state, &self.own_addresses(spec));
        }

        let observations = PathObservations {
            own: self.own_paths(spec, now),
            ways: self.ways.clone(),
            observed: self.observed(),
            is_busy: self.is_busy,
        };
        self.announce_again(&observations);
        self.found.send_if_modified(|published| {
            let changed = **published != observations;
            if changed {
                *published = Arc::new(observations);
            }
            changed
        });

        let loss = self.entrance_links.fault(|link| self.probes.quality(link));
        self.context.faults.set(FaultKind::EntranceLink, loss);

        self.sample_client_traffic(&state, spec);
    }

    /// Records which ports have traffic, at the addresses that this node owns.
    fn sample_client_traffic(&mut self, state: &State, spec: &ClusterSpec) {
        let is_owned = |ip: &&FloatingIpSpec| {
            state
                .owner(&ip.name)
                .is_some_and(|it| it.node == self.context.me)
        };
        let owned = spec
            .floating_ips
            .with_spares()
            .iter()
            .filter(is_owned)
            .filter(|ip| self.has_network_path(&ip.name));
        let owned: Vec<_> = owned.collect();
        self.network.measure_traffic(&owned);
    }

    /// Returns the addresses that this node may own, and whose way can be measured.
    fn own_addresses<'s>(&self, spec: &'s ClusterSpec) -> Vec<&'s FloatingIpSpec> {
        let is_measured = |ip: &&FloatingIpSpec| {
            self.has_network_path(&ip.name) && spec.is_candidate(ip, self.context.me)
        };
        let ips = spec.floating_ips.with_spares().iter();
        ips.filter(is_measured).collect()
    }

    /// Whether the way to an address can be measured. [`Self::survey`] creates no observer for one
    /// that stays on this machine.
    fn has_network_path(&self, ip: &FloatingIpName) -> bool {
        self.observers.contains_key(ip)
    }

    /// Tells the local network again that this host has an address, if its path has just returned
    /// or its observers fail.
    fn announce_again(&self, found: &PathObservations) {
        let before = Arc::clone(&self.found.borrow());
        let unreached = self.context.controller_task.health_digest().unreached;
        let returned = found
            .own
            .iter()
            .filter(|(ip, path)| **path == PathView::Good && before.own.get(ip) != Some(path));
        for held in returned
            .map(|(ip, _)| ip)
            .chain(&unreached)
            .filter_map(|ip| self.context.ip_driver.of(ip))
        {
            held.announce_again();
        }
    }

    /// Reads the host's addresses and load, and rebuilds `observers` with the probe targets of each
    /// address. Starts the probes of new targets and stops those of former ones.
    fn survey(&mut self, state: &State, spec: &ClusterSpec) {
        // An address that stays on this machine, as on loopback, has no path to measure.
        let remote = |ip: &FloatingIpSpec| {
            let at_first_candidate = || ip.main_address_at(spec.candidates(ip).next()?);
            let address = state.owner_address(ip).or_else(at_first_candidate)?;
            self.network
                .remote_address((address, *ip.ports.first()?).into())
        };
        let measured: Vec<_> = spec
            .floating_ips
            .with_spares()
            .iter()
            .filter_map(|ip| Some((ip, remote(ip)?)))
            .collect();
        let survey = self.network.survey(spec, !measured.is_empty());
        self.is_busy = survey.is_busy;

        let uptime = M::boot_now().since(self.started_at);
        isolation::look_for_life(&self.context, &self.sender, state, uptime, |node| {
            self.last_public_addresses(spec, node, &survey)
        });

        // A probe of an address that this host has too would never leave the host.
        let public_addresses = |node: NodeId| {
            let addresses = self.network.public_addresses(node).into_iter();
            (
                node,
                addresses
                    .filter(|address| !survey.addresses.contains(address))
                    .collect(),
            )
        };

        let running_peers = self.context.peers_heard.lock().clone();
        let hosts = running_peers.into_iter().map(public_addresses).collect();
        let former_observers = std::mem::take(&mut self.observers);
        for (ip, address) in measured {
            // Without a route the kernel cannot tell. The observer has not moved, so its last
            // result stays.
            let beyond_router = self
                .network
                .is_beyond_router(address)
                .or_else(|| former_observers.get(&ip.name)?.beyond_router);

            // A closed entrance refuses connections, so its owner is not probed.
            let is_closed = state.closure(&ip.name).is_some();
            let owner = if is_closed {
                None
            } else {
                state.owner(&ip.name)
            };
            let targets = Targets::choose(spec, ip, owner, self.context.me, &hosts);
            self.observers.insert(
                ip.name.clone(),
                Observer {
                    beyond_router,
                    targets,
                },
            );
        }

        let is_remote = |address| self.network.remote_address(address).is_some();
        self.entrance_links = EntranceLinks::choose(state, spec, self.context.me, is_remote);

        self.probes.configure::<M>(
            &self
                .observers
                .values()
                .flat_map(|observer| observer.targets.all())
                .chain(self.entrance_links.targets())
                .collect(),
        );
    }

    /// Returns the public addresses of a node that may no longer respond; `None` if the node runs
    /// on this machine. A process that has never reached the node knows only its site's media
    /// address.
    fn last_public_addresses(
        &self,
        spec: &ClusterSpec,
        node: &NodeSpec,
        survey: &HostSurvey,
    ) -> Option<Vec<IpAddr>> {
        self.network.remote_address(node.peer)?;

        let mut addresses = self.network.public_addresses(node.id);
        let is_public = |own: &IpAddr| {
            spec.floating_ips
                .with_spares()
                .iter()
                .filter_map(|ip| ip.address)
                .any(|address| is_comparable(*own, address))
        };
        addresses.retain(is_public);
        if addresses.is_empty() {
            addresses.extend(spec.site(&node.site)?.announced_ip);
        }

        addresses.retain(|address| !survey.addresses.contains(address));
        Some(addresses)
    }

    /// Judges this node's path to the clients of each address that it may own. The evidence is the
    /// kernel's carrier, route and gateway, and the probes of the configured `probe_target`. Also
    /// sets or clears this node's `ProbeTarget` fault.
    fn own_paths(
        &mut self,
        spec: &ClusterSpec,
        now: BootTime,
    ) -> BTreeMap<FloatingIpName, PathView> {
        let ips = self.own_addresses(spec);
        let mut former_paths = std::mem::take(&mut self.own);
        let mut views = BTreeMap::new();
        let mut target_fault = None;

        for (ip, kernel_evidence) in ips.iter().zip(self.network.client_paths(&ips)) {
            let probed = self.observers[&ip.name].targets.probe_target;
            let target = ip
                .probe_target
                .zip(probed.map(|target| self.probes.quality(target)));

            // `path` remembers across rounds whether a route has ever worked, and since when the
            // target fails. `judge` updates both.
            let mut path = former_paths.remove(&ip.name).unwrap_or_default();
            let view = match path.judge(kernel_evidence, target, now) {
                // With a `gateway`, only the owner can probe the target. No other candidate's
                // result can tell a dead target from a broken path. A broken path could cost the
                // owner its address, so the silence only raises the fault below.
                PathView::Broken {
                    fault: PathFault::TargetSilent,
                    ..
                } if ip.gateway.is_some() => PathView::Unknown,
                view => view,
            };
            views.insert(ip.name.clone(), view);
            target_fault = target_fault.or_else(|| path.silent_target(target, now));
            self.own.insert(ip.name.clone(), path);
        }

        self.context
            .faults
            .set(FaultKind::ProbeTarget, target_fault);
        views
    }

    fn observed(&self) -> BTreeMap<FloatingIpName, ObserverView> {
        let quality = |target| self.probes.quality(target);
        let view = |Observer {
                        beyond_router,
                        targets,
                    }: &Observer| ObserverView {
            beyond_router: *beyond_router,
            quality: targets.address.map_or(PathQuality::Unknown, quality),
            candidates: targets
                .candidates
                .iter()
                .map(|(node, target)| (*node, quality(*target)))
                .collect(),
            candidate_ports: targets
                .candidate_ports
                .iter()
                .map(|(port, target)| (*port, quality(*target)))
                .collect(),
            private_ports: targets
                .private_ports
                .iter()
                .map(|(port, target)| (*port, quality(*target)))
                .collect(),
            ..ObserverView::default()
        };

        self.observers
            .iter()
            .map(|(ip, observer)| (ip.clone(), view(observer)))
            .collect()
    }
}
