//! The nodes' observations: upstream health after a probe delay, and the addresses as probed from
//! outside.

use super::kernel::Kernel;
use super::provider::SimProvider;
use crate::cluster::faults::obstacles::{Distance, Obstacle};
use crate::runtime::{Executor, SimRuntime};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_consensus::AsyncRuntime;
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId, SiteName, Token, UpstreamName};

/// Maximum time for probes to detect a change.
const NOTICED_TIMEOUT: Duration = Duration::from_millis(150);

/// Share of the handshakes that fail on a link that loses a fifth of its packets.
const LOST_PERCENT: u32 = 36;
/// Share of the large probes that a congested link loses.
const CONGESTED_PERCENT: u32 = 70;

pub(crate) type Health = BTreeMap<UpstreamName, bool>;

/// The true state of the upstreams and machines. Clones share it.
#[derive(Clone)]
pub(crate) struct ProbeModel {
    health: watch::Sender<Health>,
    pub(crate) provider: SimProvider,
    machines: Arc<Mutex<Machines>>,
}

/// The kernels of all machines, with the node that is on each and its site.
#[derive(Default)]
struct Machines {
    now: BTreeMap<NodeId, (SiteName, Kernel)>,
    /// The kernels of replaced nodes.
    former: Vec<(SiteName, Kernel)>,
    addresses: BTreeMap<IpAddr, FloatingIpName>,
    /// The names, with the one that has the listeners first.
    names: Vec<FloatingIpName>,
    /// The site of every current or former node.
    sites: BTreeMap<NodeId, SiteName>,
    /// The sites beyond the router.
    far_sites: BTreeSet<SiteName>,
    /// The service ports, which all addresses share.
    ports: Vec<u16>,
}

impl Machines {
    fn is_far(&self, node: NodeId) -> bool {
        self.sites
            .get(&node)
            .is_some_and(|site| self.far_sites.contains(site))
    }

    /// Returns the token with which a host responds at its public address. A host that holds only
    /// the spare has none of its own.
    fn token_of_name(&self, host: NodeId) -> Option<Token> {
        let (_, kernel) = self.now.get(&host)?;
        let (name, spares) = self.names.split_first()?;
        if kernel.is_closed(name) {
            return None;
        }

        let of_spare = || {
            spares
                .iter()
                .find_map(|spare| kernel.answers(spare))
                .map(|_| Token::new(0, 0))
        };
        kernel
            .answers(name)
            .map(|(token, _)| token)
            .or_else(of_spare)
    }

    fn obstacle(&self, node: NodeId) -> Option<Obstacle> {
        self.now.get(&node)?.1.obstacle()
    }

    /// Whether an observer can open a connection to a host. A host's connection to itself passes no
    /// obstacle.
    fn connects(&self, observer: NodeId, host: NodeId, port: u16) -> bool {
        let distance = match self.sites.get(&observer) {
            _ if self.is_far(observer) => Distance::Routed,
            site if site == self.sites.get(&host) => Distance::Site,
            _ => Distance::Segment,
        };

        // `Unreached` concerns only incoming connections.
        let is_blind = self
            .obstacle(observer)
            .is_some_and(|it| it != Obstacle::Unreached && it.cuts_off(distance));
        let is_banned =
            distance == Distance::Routed && self.obstacle(host) == Some(Obstacle::BansWitness);
        let is_lost = self.obstacle(observer) == Some(Obstacle::LossyProbes)
            && Executor::random().u32(..100) < LOST_PERCENT;
        observer == host
            || !(is_blind
                || is_banned
                || is_lost
                || self
                    .obstacle(host)
                    .is_some_and(|it| it.refuses_connections(distance, port, &self.ports)))
    }
}

impl ProbeModel {
    /// Creates the model with all upstreams healthy.
    pub(crate) fn new(spec: &ClusterSpec, provider: SimProvider) -> Self {
        let health = spec
            .upstreams
            .iter()
            .map(|upstream| (upstream.name.clone(), true))
            .collect();
        let addresses = spec
            .floating_ips
            .with_spares()
            .iter()
            .filter_map(|ip| Some((ip.address?, ip.name.clone())))
            .collect();

        let far_sites = spec
            .sites
            .iter()
            .filter(|site| site.witness)
            .map(|site| site.name.clone())
            .collect();

        let ports = spec
            .floating_ips
            .with_spares()
            .first()
            .map(|ip| ip.ports.clone())
            .unwrap_or_default();
        let machines = Machines {
            addresses,
            names: spec.names().map(|ip| ip.name.clone()).collect(),
            far_sites,
            ports,
            ..Machines::default()
        };

        Self {
            health: watch::Sender::new(health),
            provider,
            machines: Arc::new(Mutex::new(machines)),
        }
    }

    fn machines(&self) -> MutexGuard<'_, Machines> {
        self.machines.lock()
    }

    /// Registers a node with its machine and site.
    pub(crate) fn put(&self, node: NodeId, site: SiteName, kernel: Kernel) {
        let mut machines = self.machines();
        machines.sites.insert(node, site.clone());
        machines.now.insert(node, (site, kernel));
    }

    /// Removes a replaced node.
    pub(crate) fn take(&self, node: NodeId) {
        let mut machines = self.machines();
        let former = machines.now.remove(&node);
        machines.former.extend(former);
    }

    /// Returns the node that answers an observer's probe of an address, among the nodes that the
    /// observer reaches.
    pub(crate) fn answers(
        &self,
        address: SocketAddr,
        observer: NodeId,
        is_reached: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, Token)> {
        let machines = self.machines();
        if let Some(host) = self.provider.host_at(address.ip()) {
            let is_open = is_reached(host) && machines.connects(observer, host, address.port());
            return machines
                .token_of_name(host)
                .filter(|_| is_open)
                .map(|token| (host, token));
        }
        let ip = machines.addresses.get(&address.ip())?;

        // Packets to a routed address reach one machine only, even if others would answer.
        let routed = self.provider.routing(ip);
        let is_routed = |node: NodeId| routed.as_ref().is_none_or(|routed| routed.to == Some(node));
        let reached = machines
            .now
            .iter()
            .filter(|(node, _)| is_routed(**node) && is_reached(**node));
        let mut reached = reached.filter(|(node, (_, kernel))| {
            machines.connects(observer, **node, address.port()) && !kernel.is_closed(ip)
        });
        reached.find_map(|(node, (_, kernel))| Some((*node, kernel.answers(ip)?.0)))
    }

    /// Whether a node's machine has power.
    pub(crate) fn is_on(&self, node: NodeId) -> bool {
        self.machines()
            .now
            .get(&node)
            .is_some_and(|(_, kernel)| !kernel.is_off())
    }

    /// Whether a node probes through a router.
    pub(crate) fn is_far(&self, node: NodeId) -> bool {
        self.machines().is_far(node)
    }

    /// Whether an observer can open a connection to a host's own address.
    pub(crate) fn connects(&self, observer: NodeId, host: NodeId, port: u16) -> bool {
        let machines = self.machines();
        machines.connects(observer, host, port)
            && machines.obstacle(host) != Some(Obstacle::HidesOwnAddress)
    }

    /// Whether clients open connections. They only use open ones while an observer is at fault,
    /// which is the harder case.
    pub(crate) fn has_new_clients(&self) -> bool {
        let machines = self.machines();
        !machines.now.keys().any(|node| {
            machines
                .obstacle(*node)
                .is_some_and(|it| it == Obstacle::BansWitness || machines.is_far(*node))
        })
    }

    /// Whether the large packets of a probe pass between two hosts.
    pub(crate) fn carries_large_packets(&self, hosts: [NodeId; 2]) -> bool {
        hosts
            .iter()
            .all(|host| match self.machines().obstacle(*host) {
                Some(Obstacle::BlackHole) => false,
                Some(Obstacle::Busy) => Executor::random().u32(..100) >= CONGESTED_PERCENT,
                _ => true,
            })
    }

    /// The newest token under which a node of this site has ever answered for an address, if it is
    /// a floating one.
    pub(crate) fn has_answered(&self, site: &SiteName, address: IpAddr) -> Option<Token> {
        let machines = self.machines();
        let ip = machines.addresses.get(&address)?;
        let there = machines
            .now
            .values()
            .chain(&machines.former)
            .filter(|(at, _)| at == site);
        there
            .filter_map(|(_, kernel)| kernel.has_answered(ip))
            .max()
    }

    /// Whether a node is, or was, at this site.
    pub(crate) fn is_at(&self, node: NodeId, site: &SiteName) -> bool {
        self.machines().sites.get(&node) == Some(site)
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Health)) {
        self.health.send_modify(change);
    }

    pub(crate) fn is_healthy(&self, upstream: &UpstreamName) -> bool {
        self.health
            .borrow()
            .get(upstream)
            .copied()
            .unwrap_or_default()
    }

    /// Returns one node incarnation's view of upstream health, which lags behind the truth.
    pub(crate) fn observed_health(&self) -> watch::Receiver<Health> {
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
