//! A node's source of probe results.

use super::kernel::Kernel;
use super::paths::SimPaths;
use super::probe_model::{Health, ProbeModel, ProbeResults};
use super::rooms::Rooms;
use crate::cluster::faults::obstacles::{Distance, Obstacle};
use crate::runtime::SimRuntime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use twinsite_cluster_tasks::{
    FloatingIpHandles, LocalRedisStatus, NodeRuntime, ObservationChange, PermitIssuer, ProbeSource,
    ProviderCallStatus, ProviderStatusMap,
};
use twinsite_controller::{
    AnnouncedView, EndpointView, FaultKind, FloatingIpView, LoadView, NodeReport, ObserverView, PathView,
    RedisView, StoreView, UpstreamView,
};
use twinsite_model::spec::NodeKind;
use twinsite_model::{BootTime, FloatingIpName, Format, Incarnation, NodeId, State, Token, UpstreamName};
use twinsite_rooms::{StoreRole, StoreStatus};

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
                foreign_host: None,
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
