//! The nodes' observations: upstream health after a probe delay, and the addresses as probed from outside.

use super::kernel::Kernel;
use super::obstacles::{Distance, Obstacle};
use super::paths::SimPaths;
use super::provider::SimProvider;
use super::rooms::Rooms;
use crate::runtime::{Executor, SimRuntime};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use twinsite_agents::{
    FloatingIpHandles, LocalRedisStatus, NodeRuntime, ObservationChange, PermitIssuer, ProbeSource,
    ProviderCallStatus, ProviderStatusMap,
};
use twinsite_consensus::AsyncRuntime;
use twinsite_controller::{
    AnnouncedView, EndpointView, FaultKind, FloatingIpView, LoadView, NodeReport, ObserverView, OutsideView,
    PathView, RedisView, StoreView, UpstreamView,
};
use twinsite_model::spec::NodeKind;
use twinsite_model::{
    BootTime, ClusterSpec, FloatingIpName, Format, Incarnation, NodeId, SiteName, State, Token, UpstreamName,
};
use twinsite_sessions::{StoreRole, StoreStatus};

/// Maximum time for probes to detect a change.
const NOTICED_TIMEOUT: Duration = Duration::from_millis(150);

/// Share of the handshakes that fail on a link that loses a fifth of its packets.
const LOST_PERCENT: u32 = 36;

pub(super) type Health = BTreeMap<UpstreamName, bool>;

/// The true state of the upstreams and machines. Clones share it.
#[derive(Clone)]
pub(super) struct ProbeModel {
    health: watch::Sender<Health>,
    provider: SimProvider,
    machines: Arc<Mutex<Machines>>,
}

/// The kernels of all machines, with the node that is on each and its site.
#[derive(Default)]
struct Machines {
    now: BTreeMap<NodeId, (SiteName, Kernel)>,
    /// The kernels of replaced nodes.
    former: Vec<(SiteName, Kernel)>,
    addresses: BTreeMap<IpAddr, FloatingIpName>,
    /// The site of every current or former node.
    sites: BTreeMap<NodeId, SiteName>,
    /// The sites beyond the router.
    far_sites: BTreeSet<SiteName>,
}

impl Machines {
    fn is_far(&self, node: NodeId) -> bool {
        self.sites.get(&node).is_some_and(|site| self.far_sites.contains(site))
    }

    fn obstacle(&self, node: NodeId) -> Option<Obstacle> {
        self.now.get(&node)?.1.obstacle()
    }

    /// Whether an observer can open a connection to a host. A host's connection to itself passes no obstacle.
    fn connects(&self, observer: NodeId, host: NodeId) -> bool {
        let distance = match self.sites.get(&observer) {
            _ if self.is_far(observer) => Distance::Routed,
            site if site == self.sites.get(&host) => Distance::Site,
            _ => Distance::Segment,
        };
        // `Unreached` concerns only incoming connections.
        let is_blind =
            self.obstacle(observer).is_some_and(|it| it != Obstacle::Unreached && it.cuts_off(distance));
        let is_banned = distance == Distance::Routed && self.obstacle(host) == Some(Obstacle::BansWitness);
        let is_lost = self.obstacle(observer) == Some(Obstacle::LossyProbes)
            && Executor::random().u32(..100) < LOST_PERCENT;
        observer == host
            || !(is_blind
                || is_banned
                || is_lost
                || self.obstacle(host).is_some_and(|it| it.refuses_connections(distance)))
    }
}

impl ProbeModel {
    /// Creates the model with all upstreams healthy.
    pub(super) fn new(spec: &ClusterSpec, provider: SimProvider) -> Self {
        let health = spec.upstreams.iter().map(|upstream| (upstream.name.clone(), true)).collect();
        let addresses = spec.floating_ips.iter().map(|ip| (ip.address, ip.name.clone())).collect();
        let far_sites = spec.sites.iter().filter(|site| site.witness).map(|site| site.name.clone()).collect();
        let machines = Machines { addresses, far_sites, ..Machines::default() };
        Self { health: watch::Sender::new(health), provider, machines: Arc::new(Mutex::new(machines)) }
    }

    fn machines(&self) -> MutexGuard<'_, Machines> {
        self.machines.lock()
    }

    /// Registers a node with its machine and site.
    pub(super) fn put(&self, node: NodeId, site: SiteName, kernel: Kernel) {
        let mut machines = self.machines();
        machines.sites.insert(node, site.clone());
        machines.now.insert(node, (site, kernel));
    }

    /// Removes a replaced node.
    pub(super) fn take(&self, node: NodeId) {
        let mut machines = self.machines();
        let former = machines.now.remove(&node);
        machines.former.extend(former);
    }

    /// Returns the node that answers an observer's probe of an address, among the nodes that the observer reaches.
    pub(super) fn answers(
        &self,
        ip: &FloatingIpName,
        observer: NodeId,
        is_reached: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, Token)> {
        let machines = self.machines();
        // Packets to a routed address reach one machine only, even if others would answer.
        let routed = self.provider.routing(ip);
        let is_routed = |node: NodeId| routed.as_ref().is_none_or(|routed| routed.to == Some(node));
        let reached = machines.now.iter().filter(|(node, _)| is_routed(**node) && is_reached(**node));
        let mut reached = reached.filter(|(node, _)| machines.connects(observer, **node));
        reached.find_map(|(node, (_, kernel))| Some((*node, kernel.answers(ip)?.0)))
    }

    /// Whether a node probes through a router.
    pub(super) fn is_far(&self, node: NodeId) -> bool {
        self.machines().is_far(node)
    }

    /// Whether an observer can open a connection to a host's own address.
    pub(super) fn connects(&self, observer: NodeId, host: NodeId) -> bool {
        let machines = self.machines();
        machines.connects(observer, host) && machines.obstacle(host) != Some(Obstacle::HidesOwnAddress)
    }

    /// Whether clients open connections. They only use open ones while an observer is at fault, which is the harder case.
    fn has_new_clients(&self) -> bool {
        let machines = self.machines();
        !machines.now.keys().any(|node| {
            machines.obstacle(*node).is_some_and(|it| it == Obstacle::BansWitness || machines.is_far(*node))
        })
    }

    /// Whether large packets pass between two hosts.
    pub(super) fn carries_large_packets(&self, hosts: [NodeId; 2]) -> bool {
        hosts.iter().all(|host| self.machines().obstacle(*host) != Some(Obstacle::BlackHole))
    }

    /// The newest token under which a node of this site has ever answered for an address, if it is a floating one.
    pub(super) fn has_answered(&self, site: &SiteName, address: IpAddr) -> Option<Token> {
        let machines = self.machines();
        let ip = machines.addresses.get(&address)?;
        let there = machines.now.values().chain(&machines.former).filter(|(at, _)| at == site);
        there.filter_map(|(_, kernel)| kernel.has_answered(ip)).max()
    }

    /// Whether a node is, or was, at this site.
    pub(super) fn is_at(&self, node: NodeId, site: &SiteName) -> bool {
        self.machines().sites.get(&node) == Some(site)
    }

    /// Changes the health of upstreams.
    pub(super) fn change(&self, change: impl FnOnce(&mut Health)) {
        self.health.send_modify(change);
    }

    /// Whether an upstream is healthy.
    pub(super) fn is_healthy(&self, upstream: &UpstreamName) -> bool {
        self.health.borrow().get(upstream).copied().unwrap_or_default()
    }

    /// Returns one node incarnation's view of upstream health, which lags behind the truth.
    pub(super) fn observed_health(&self) -> watch::Receiver<Health> {
        let mut truth = self.health.subscribe();
        let seen = watch::Sender::new(truth.borrow_and_update().clone());
        let opinions = seen.subscribe();
        let mut random = Executor::random();
        drop(SimRuntime::spawn(async move {
            while truth.changed().await.is_ok() {
                let notice = random.u64(..=NOTICED_TIMEOUT.as_nanos() as u64);
                SimRuntime::sleep(Duration::from_nanos(notice)).await;
                seen.send_replace(truth.borrow_and_update().clone());
            }
        }));
        opinions
    }
}

/// The times that a node's reports of an address refer to.
#[derive(Default)]
pub(super) struct AddressTimes {
    last_traffic: Option<BootTime>,
    silent_since: Option<BootTime>,
}

/// The observations of one node incarnation.
pub(super) struct SimProbes {
    pub(super) incarnation: Incarnation,
    pub(super) kernel: Kernel,
    pub(super) sight: ProbeModel,
    pub(super) times: Mutex<BTreeMap<FloatingIpName, AddressTimes>>,
    pub(super) opinions: watch::Receiver<Health>,
    /// The opinions that the reporter has taken.
    pub(super) votes: Health,
    pub(super) outside: watch::Receiver<ProbeResults>,
    pub(super) paths: watch::Receiver<SimPaths>,
    /// The announced addresses read back from the site's instances, and the token of the node's last announcement.
    pub(super) announced: watch::Receiver<BTreeMap<UpstreamName, Option<IpAddr>>>,
    pub(super) under: Arc<Mutex<Token>>,
    pub(super) ip_driver: FloatingIpHandles,
    pub(super) peers_heard: Arc<Mutex<BTreeSet<NodeId>>>,
    pub(super) draining: Arc<AtomicBool>,
    pub(super) changed: Arc<Notify>,
    pub(super) provider_statuses: ProviderStatusMap,
    pub(super) format_max: Format,
    pub(super) rooms: Rooms,
    pub(super) redis: (Option<PermitIssuer>, LocalRedisStatus),
}

impl ProbeSource for SimProbes {
    fn take_changed_votes(&mut self, state: &State) -> Vec<UpstreamName> {
        let mut votes = if self.serves(state) { self.opinions.borrow().clone() } else { Health::new() };
        if self.paths.borrow().reaches_no_upstream {
            votes = votes.into_keys().map(|upstream| (upstream, false)).collect();
        }
        let before = std::mem::replace(&mut self.votes, votes);
        let names: BTreeSet<_> = before.keys().chain(self.votes.keys()).collect();
        names.into_iter().filter(|name| before.get(name) != self.votes.get(name)).cloned().collect()
    }

    fn vote(&self, upstream: &UpstreamName) -> Option<UpstreamView> {
        let healthy = *self.votes.get(upstream)?;
        Some(UpstreamView { upstream: upstream.clone(), healthy, detail: String::new(), age: Duration::ZERO })
    }

    fn report(&self, state: &State, seq: u64, with_rooms: bool) -> NodeReport {
        let serves = self.serves(state);
        let (ip_driver, outside) = (self.ip_driver.lock(), self.outside.borrow());
        let provider_statuses = self.provider_statuses.each::<SimRuntime>();
        let (obstacle, paths) = (self.kernel.obstacle(), self.paths.borrow());
        let (now, mut times) = (SimRuntime::boot_now(), self.times.lock());
        let views = state.floating_ips.keys().map(|ip| {
            let own = ip_driver.get(ip);
            let call_status = provider_statuses.get(ip).cloned().unwrap_or_default();
            let held = own.and_then(|ip_driver| ip_driver.observe().attached);
            let ports = state.spec.iter().filter_map(|spec| spec.floating_ip(ip)).flat_map(|ip| &ip.ports);
            let at_all_ports =
                |age: Option<Duration>| ports.clone().filter_map(|port| Some((*port, age?))).collect();
            let is_routed_here =
                self.sight.provider.routing(ip).is_none_or(|it| it.to == Some(self.rooms.me));
            let admits = |from| {
                held.is_some() && is_routed_here && !obstacle.is_some_and(|it| it.refuses_connections(from))
            };
            let clients =
                |from| at_all_ports((admits(from) && self.sight.has_new_clients()).then_some(Duration::ZERO));
            let times = times.entry(ip.clone()).or_default();
            times.last_traffic = admits(Distance::Routed).then_some(now).or(times.last_traffic);
            let is_silent = outside.get(ip).is_some_and(|it| it.token().is_none());
            times.silent_since = is_silent.then(|| times.silent_since.unwrap_or(now));
            let view = FloatingIpView {
                held,
                drained: own.and_then(|ip_driver| ip_driver.drained()),
                routing: call_status.routing,
                call: call_status.call,
                provider: provider_statuses.get(ip).map(ProviderCallStatus::provider),
                outside: outside.get(ip).cloned(),
                stranger: None,
                media: None, // media datagrams are not simulated
                unable: obstacle.filter(|_| serves).and_then(|obstacle| obstacle.found(held.is_some())),
                last_clients: clients(Distance::Segment),
                last_routed_clients: clients(Distance::Routed),
                last_traffic: at_all_ports(times.last_traffic.map(|at| now.since(at))),
                path: if serves { paths.own.clone() } else { PathView::Unknown },
                observer: ObserverView {
                    silent_for: times.silent_since.map(|since| now.since(since)),
                    ..paths.observed.get(ip).cloned().unwrap_or_default()
                },
            };
            (ip.clone(), view)
        });
        NodeReport {
            provider_requests: Box::default(), // filled by the reporter
            node: self.rooms.me,
            incarnation: self.incarnation,
            seq,
            format_max: self.format_max,
            version: "sim".to_owned(),
            applied: state.revision,
            not_ready: None,
            draining: self.draining.load(Ordering::Relaxed),
            store: match *self.rooms.sessions.store_status().borrow() {
                StoreStatus::Up { role: StoreRole::Embedded } => StoreView::Embedded,
                StoreStatus::Up { role: StoreRole::Primary } => StoreView::Reachable,
                StoreStatus::Down { why } => StoreView::Unreachable { detail: why.to_string() },
            },
            peers_heard: self.peers_heard.lock().clone(),
            upstreams: None,
            vote_changes: Box::default(),
            floating_ips: views.collect(),
            announced: self.announced(),
            unannounced: BTreeMap::new(),
            // Unhealthy upstreams are gone here, never late.
            site_reachable: false,
            load: LoadView { is_full: obstacle == Some(Obstacle::Full), ..LoadView::default() },
            faults: (obstacle == Some(Obstacle::WrongClock))
                .then(|| (FaultKind::Clock, "its clock is wrong".to_owned()))
                .into_iter()
                .collect(),
            redis: RedisView {
                endpoint: self.redis.0.as_ref().map_or(EndpointView::None, PermitIssuer::view),
                ..self.redis.1.view::<SimRuntime>()
            },
            certificate: None,
            rooms_in_use: if with_rooms { self.rooms.live().into_keys().collect() } else { Vec::new() },
        }
    }

    async fn changed(&mut self) -> ObservationChange {
        tokio::select! {
            biased;
            Ok(()) = self.opinions.changed() => ObservationChange::Opinions,
            () = self.changed.notified() => ObservationChange::Rest,
            Ok(()) = self.outside.changed() => ObservationChange::Rest,
            Ok(()) = self.paths.changed() => ObservationChange::Rest,
            Ok(()) = self.announced.changed() => ObservationChange::Rest,
        }
    }
}

impl SimProbes {
    fn serves(&self, state: &State) -> bool {
        let node = state.spec.as_ref().and_then(|spec| spec.node(self.rooms.me));
        node.is_some_and(|node| node.kind != NodeKind::Witness)
    }

    fn announced(&self) -> Vec<AnnouncedView> {
        let token = *self.under.lock();
        let announced = self.announced.borrow();
        let views = announced.iter().filter_map(|(upstream, address)| {
            Some(AnnouncedView { upstream: upstream.clone(), address: (*address)?, token })
        });
        views.collect()
    }
}

/// The latest probe result of each address.
pub(super) type ProbeResults = BTreeMap<FloatingIpName, OutsideView>;
