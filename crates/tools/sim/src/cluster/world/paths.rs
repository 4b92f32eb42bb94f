//! The network of one host, as its kernel shows it. The node's own code chooses the probes, and
//! judges their results.

use super::kernel::Kernel;
use super::net::Net;
use super::probe_model::ProbeModel;
use crate::cluster::faults::obstacles::{Distance, Obstacle};
use crate::runtime::{Executor, SimRuntime};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use twinsite_cluster_tasks::{
    HostNetwork, HostSurvey, PATH_PROBE_TIMEOUT, PortState, ProbeOutcome, ProbeSender, ProbeSize,
    ProbeTarget, Responder,
};
use twinsite_consensus::AsyncRuntime;
use twinsite_controller::report::WayView;
use twinsite_floating_ip::ClientPath;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterName, ClusterSpec, FloatingIpName, Incarnation, NodeId, State};

/// Maximum one-way delay of a probe.
const WAY_MAX: Duration = Duration::from_millis(20);
/// The hosts' own addresses are this one plus the node's ID.
const PUBLIC_HOSTS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
const PRIVATE_HOSTS: Ipv4Addr = Ipv4Addr::new(10, 200, 0, 0);

/// The way in which the candidates' own public addresses respond to probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostProbes {
    /// Not at all, as behind a NAT.
    None,
    /// Not at all, but the candidates have a probe target.
    OnlyTarget,
    /// With a refusal, which is a small packet.
    Refused,
    /// With the padded page.
    Answered,
}

impl HostProbes {
    pub(crate) const fn respond(self) -> bool {
        matches!(self, Self::Refused | Self::Answered)
    }
}

/// One host's place in the network.
#[derive(Clone)]
pub(crate) struct SimNetwork {
    pub(crate) me: NodeId,
    pub(crate) cluster: ClusterName,
    /// The nodes by their peer addresses.
    pub(crate) peers: BTreeMap<SocketAddr, NodeId>,
    pub(crate) sight: ProbeModel,
    pub(crate) net: Net,
    pub(crate) kernel: Kernel,
    pub(crate) host_probes: HostProbes,
}

impl HostNetwork for SimNetwork {
    fn remote_address(&self, address: SocketAddr) -> Option<IpAddr> {
        Some(address.ip())
    }

    fn survey(&mut self, _: &ClusterSpec, _: bool) -> HostSurvey {
        let addresses = self.public_addresses(self.me).into_iter().collect();
        HostSurvey {
            addresses,
            is_busy: self.kernel.obstacle() == Some(Obstacle::Busy),
        }
    }

    fn public_addresses(&self, node: NodeId) -> Vec<IpAddr> {
        let first = if self.host_probes.respond() {
            PUBLIC_HOSTS
        } else {
            PRIVATE_HOSTS
        };
        vec![Ipv4Addr::from_bits(first.to_bits() + node.0 as u32).into()]
    }

    fn is_beyond_router(&self, _: IpAddr) -> Option<bool> {
        let is_far = self.sight.is_far(self.me);
        let has_route = !matches!(
            self.kernel.obstacle(),
            Some(Obstacle::NoCarrier | Obstacle::NoRoute)
        );
        (has_route || !is_far).then_some(is_far)
    }

    fn client_paths(&mut self, ips: &[&FloatingIpSpec]) -> Vec<ClientPath> {
        let path = match self.kernel.obstacle() {
            Some(Obstacle::NoCarrier) => ClientPath::NoCarrier("no carrier".to_owned()),
            Some(Obstacle::NoRoute) => ClientPath::NoRoute("no route".to_owned()),
            Some(Obstacle::Unmeasured) => ClientPath::Unknown,
            _ => ClientPath::Good,
        };
        vec![path; ips.len()]
    }

    /// The simulated network has neither frames nor a second route.
    fn ways(&mut self, _: &State, _: &[&FloatingIpSpec]) -> BTreeMap<FloatingIpName, WayView> {
        BTreeMap::new()
    }

    /// The observations derive the traffic from the obstacles.
    fn measure_traffic(&mut self, _: &[&FloatingIpSpec]) {}
}

impl ProbeSender for SimNetwork {
    fn resolve(&self, address: SocketAddr) -> SocketAddr {
        address
    }

    fn identify(
        &self,
        address: SocketAddr,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Responder, String>> {
        async move {
            let mut random = Executor::random();
            let [there, back] = [(); 2].map(|()| WAY_MAX.mul_f64(random.f64()));
            SimRuntime::sleep(there).await;
            let answer = self.sight.answers(address, self.me, |host| {
                self.net.is_public_path_open(self.me, host)
            });

            // A router may report the failure, or else the probe times out.
            let is_dropped = answer.is_none() && random.bool();
            SimRuntime::sleep(if is_dropped {
                timeout.saturating_sub(there)
            } else {
                back
            })
            .await;

            let (node, token) = answer.ok_or_else(|| "no response".to_owned())?;
            Ok(Responder {
                cluster: self.cluster.to_string(),
                node,
                token,
                incarnation: Incarnation(1),
            })
        }
        .boxed()
    }

    fn connect(&self, address: SocketAddr, timeout: Duration) -> BoxFuture<'_, Result<(), String>> {
        self.identify(address, timeout)
            .map(|responder| responder.map(drop))
            .boxed()
    }

    fn port_state(&self, address: SocketAddr) -> BoxFuture<'_, PortState> {
        let peer = self.peers.get(&address).copied();
        let reached = match peer {
            Some(node) => self.net.is_open(self.me, node).then_some(node),
            None => self.reached_host(address),
        };

        let state = match reached.filter(|host| self.sight.is_on(*host)) {
            Some(node) if peer.is_some() && self.net.is_attached(node) => PortState::Open,
            Some(_) => PortState::Refused,
            None => PortState::Silent,
        };
        SimRuntime::sleep(PATH_PROBE_TIMEOUT)
            .map(move |()| state)
            .boxed()
    }

    fn probe_path(&self, target: ProbeTarget, size: ProbeSize) -> BoxFuture<'_, ProbeOutcome> {
        let outcome = self.outcome(target, size);
        let takes = if outcome == ProbeOutcome::Complete {
            4 * WAY_MAX
        } else {
            PATH_PROBE_TIMEOUT
        };
        SimRuntime::sleep(takes).map(move |()| outcome).boxed()
    }
}

impl SimNetwork {
    /// Returns the host that has this public address, if the path to it works.
    fn reached_host(&self, at: SocketAddr) -> Option<NodeId> {
        let IpAddr::V4(address) = at.ip() else {
            return None;
        };
        let number = address.to_bits().checked_sub(PUBLIC_HOSTS.to_bits())?;
        let of_name = self.sight.provider.host_at(at.ip());
        let host = of_name.unwrap_or(NodeId(number.into()));
        let is_open = self.net.is_public_path_open(self.me, host);
        (is_open && self.sight.connects(self.me, host, at.port())).then_some(host)
    }

    fn outcome(&self, target: ProbeTarget, size: ProbeSize) -> ProbeOutcome {
        let is_open = |host| self.net.is_public_path_open(self.me, host);
        let own_address = |at| self.reached_host(at);

        let (host, has_large_packets) = match target {
            ProbeTarget::Floating(at, _) => (
                self.sight
                    .answers(at, self.me, is_open)
                    .map(|(node, _)| node),
                true,
            ),
            ProbeTarget::Host(at) | ProbeTarget::NameHost(at) => {
                (own_address(at), self.host_probes == HostProbes::Answered)
            }
            ProbeTarget::HostPort(at) | ProbeTarget::NamePort(at) => (own_address(at), false),
            ProbeTarget::Handshake(_) | ProbeTarget::HandshakeFrom(..) => {
                // `Unreached` concerns only incoming connections.
                let fails = |it: Obstacle| {
                    it == Obstacle::TargetDead
                        || it != Obstacle::Unreached && it.cuts_off(Distance::Routed)
                };
                let works = !self.kernel.obstacle().is_some_and(fails);
                (works.then_some(self.me), false)
            }
        };

        match host {
            None => ProbeOutcome::Unconnected,
            Some(_) if !has_large_packets || size == ProbeSize::Small => ProbeOutcome::Complete,
            Some(host) if self.sight.carries_large_packets([self.me, host]) => {
                ProbeOutcome::Complete
            }
            Some(_) => ProbeOutcome::Connected,
        }
    }
}
