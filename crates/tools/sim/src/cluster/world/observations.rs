//! The measurements of one host. The node's own code builds the reports from them.

use super::kernel::Kernel;
use super::net::SimContext;
use super::probe_model::{Health, ProbeModel};
use super::rooms::Rooms;
use crate::cluster::faults::obstacles::{Distance, Obstacle};
use crate::runtime::SimRuntime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_cluster_tasks::{
    ClientActivity, HostFacts, HostObservations, LocalRedisStatus, NodeRuntime, ObservationChange,
    PermitIssuer, ProxyFacts,
};
use twinsite_controller::{EndpointView, FaultKind, MediaView, RedisView, UpstreamView};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, FloatingIpName, Format, State, UpstreamName};

/// The observations of one node incarnation.
pub(super) struct SimObservations {
    pub(super) context: Arc<SimContext>,
    /// Whether the node has a proxy.
    pub(super) serves: bool,
    pub(super) kernel: Kernel,
    pub(super) sight: ProbeModel,
    /// The time of the last traffic at each port.
    pub(super) traffic: Mutex<BTreeMap<FloatingIpName, BTreeMap<u16, BootTime>>>,
    pub(super) opinions: watch::Receiver<Health>,
    /// The opinions that the reporter has taken.
    pub(super) votes: Health,
    /// The announced addresses read back from the site's instances.
    pub(super) announced: watch::Receiver<BTreeMap<UpstreamName, Option<IpAddr>>>,
    pub(super) format_max: Format,
    pub(super) rooms: Rooms,
    pub(super) redis: (Option<PermitIssuer>, LocalRedisStatus),
}

impl HostObservations for SimObservations {
    fn take_changed_votes(&mut self, _: &State) -> Vec<UpstreamName> {
        let mut votes = if self.serves {
            self.opinions.borrow().clone()
        } else {
            Health::new()
        };
        let reaches_any = self.kernel.obstacle() != Some(Obstacle::NoUpstreams);
        for (upstream, healthy) in &mut votes {
            *healthy &= reaches_any && self.kernel.reaches(upstream);
        }

        let before = std::mem::replace(&mut self.votes, votes);
        let names: BTreeSet<_> = before.keys().chain(self.votes.keys()).collect();
        names
            .into_iter()
            .filter(|name| before.get(name) != self.votes.get(name))
            .cloned()
            .collect()
    }

    fn vote(&self, upstream: &UpstreamName) -> Option<UpstreamView> {
        let healthy = *self.votes.get(upstream)?;
        Some(UpstreamView {
            upstream: upstream.clone(),
            healthy,
            failed: twinsite_controller::report::FailedProbes::default(),
            detail: String::new(),
            age: Duration::ZERO,
        })
    }

    fn facts(&self, state: &State) -> HostFacts {
        let obstacle = self.kernel.obstacle();
        let wrong_clock =
            (obstacle == Some(Obstacle::WrongClock)).then(|| "its clock is wrong".to_owned());
        self.context.faults.set(FaultKind::Clock, wrong_clock);

        let found = |ip: &FloatingIpName| {
            if !self.serves {
                return None;
            }
            Some((ip.clone(), obstacle?.found(self.holds(ip))?))
        };

        let announced = self.announced.borrow();
        HostFacts {
            parts: None,
            format_held_until: None,
            certificate_fault: None,
            version: "sim",
            format_max: self.format_max,
            has_votes: !self.votes.is_empty(),
            // Unhealthy upstreams are gone here, never late.
            is_site_reachable: false,
            proxy: self.serves.then(|| ProxyFacts {
                rooms: self.rooms.live().into_keys().collect(),
                is_full: obstacle == Some(Obstacle::Full),
                ..ProxyFacts::default()
            }),
            obstacles: Arc::new(state.floating_ips.keys().filter_map(found).collect()),
            announced: announced
                .iter()
                .filter_map(|(upstream, address)| Some((upstream.clone(), Ok((*address)?))))
                .collect(),
            redis: RedisView {
                endpoint: self
                    .redis
                    .0
                    .as_ref()
                    .map_or(EndpointView::None, PermitIssuer::view),
                ..self.redis.1.view::<SimRuntime>()
            },
            certificate: None,
        }
    }

    fn clients(&self, ip: &FloatingIpSpec) -> ClientActivity {
        let is_routed_here = self
            .sight
            .provider
            .routing(&ip.name)
            .is_none_or(|it| it.to == Some(self.context.me));
        let is_reached = is_routed_here && self.holds(&ip.name);
        let obstacle = self.kernel.obstacle();
        let open_ports = |from| {
            let is_open = move |port: &u16| {
                is_reached
                    && !obstacle.is_some_and(|it| it.refuses_connections(from, *port, &ip.ports))
            };
            ip.ports.iter().copied().filter(is_open)
        };

        let has_new_clients = is_reached && self.sight.has_new_clients();
        let connected = |from| {
            if !has_new_clients {
                return BTreeMap::new();
            }
            open_ports(from)
                .map(|port| (port, Duration::ZERO))
                .collect()
        };
        let now = SimRuntime::boot_now();
        let mut traffic = self.traffic.lock();
        let traffic = traffic.entry(ip.name.clone()).or_default();
        traffic.extend(open_ports(Distance::Routed).map(|port| (port, now)));

        ClientActivity {
            connected: connected(Distance::Segment),
            connected_routed: connected(Distance::Routed),
            acknowledged: traffic
                .iter()
                .map(|(port, at)| (*port, now.since(*at)))
                .collect(),
        }
    }

    /// Media is not simulated.
    fn media(&self, _: &FloatingIpName) -> Option<MediaView> {
        None
    }

    async fn changed(&mut self) -> ObservationChange {
        tokio::select! {
            biased;
            Ok(()) = self.opinions.changed() => ObservationChange::Opinions,
            Ok(()) = self.announced.changed() => ObservationChange::Rest,
        }
    }
}

impl SimObservations {
    fn holds(&self, ip: &FloatingIpName) -> bool {
        self.context
            .ip_driver
            .of(ip)
            .is_some_and(|driver| driver.observe().attached.is_some())
    }
}
