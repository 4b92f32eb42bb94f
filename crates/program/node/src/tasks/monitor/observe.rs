//! Builds this node's report from its probes, the read-back announcements, and the addresses that it holds and serves.

use super::faults::Faults;
use super::health_votes::VoteSource;
use super::readiness::unable_to_serve;
use crate::tasks::address::paths::{LastTraffic, PathFindings};
use crate::tasks::address::preflight::PreflightFailures;
use crate::tasks::address::relay::HostRelay;
use crate::tasks::traffic::announcing::AnnouncementView;
use crate::tasks::traffic::media;
use crate::tasks::traffic::redis::HostRedisStatus;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Notify, watch};
use twinsite_cluster_tasks::{
    FloatingIpHandles, NodeRuntime, ObservationChange, PermitIssuer, ProbeSource, ProviderStatusMap,
};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::report::REPORT_ROOMS_MAX;
use twinsite_controller::{
    AnnouncedView, FloatingIpView, LoadView, NodeReport, OutsideView, PathQuality, ProviderView, StoreView,
    UpstreamView,
};
use twinsite_health::{ExternalProbeResult, ExternalProber, MediaAnswers, PortState};
use twinsite_model::spec::SessionStoreKind;
use twinsite_model::{FloatingIpName, Format, Incarnation, NodeId, Revision, State, Token, UpstreamName};
use twinsite_node_config::live_credentials::LiveCredentials;
use twinsite_proxy::Proxy;
use twinsite_rooms::{Sessions, StoreStatus};

/// The sources of this node's observations.
pub(crate) struct ObservationSources {
    pub me: NodeId,
    /// This node's incarnation.
    pub incarnation: Incarnation,
    /// Health of the upstreams as probed from this node.
    pub upstreams: VoteSource,
    /// Results of the external probes of floating IPs.
    pub outside: watch::Receiver<Arc<BTreeMap<FloatingIpName, ExternalProbeResult>>>,
    /// Their results for each port.
    pub prober: Arc<ExternalProber>,
    /// The addresses that instances announce.
    pub announced: AnnouncementView,
    /// Results of the media probes.
    pub media: watch::Receiver<MediaAnswers>,
    /// The token under which the announcement was last derived.
    pub announced_token: Arc<Mutex<Token>>,
    /// The floating IPs that this node may hold.
    pub ip_driver: FloatingIpHandles,
    /// Status of the providers of routed addresses.
    pub provider_statuses: ProviderStatusMap,
    /// Room placements.
    pub sessions: Sessions,
    /// The data plane; a witness has none.
    pub proxy: Option<Proxy>,
    pub relay: Option<HostRelay>,
    /// Obstacles that keep this node from serving its addresses.
    pub obstacles: watch::Receiver<Arc<PreflightFailures>>,
    /// Findings about the paths between clients and the addresses.
    pub paths: watch::Receiver<Arc<PathFindings>>,
    /// The times of the last traffic on open connections.
    pub traffic: LastTraffic,
    /// This node's lesser faults.
    pub faults: Faults,
    /// The nodes that answer pings.
    pub peers_heard: Arc<Mutex<BTreeSet<NodeId>>>,
    /// Whether this node is being shut down.
    pub draining: Arc<AtomicBool>,
    /// The permit issuer for this host's Redis endpoint, if it has one, and the local Redis status.
    pub redis: (Option<PermitIssuer>, HostRedisStatus),
    /// Notified of changes that need an immediate report.
    pub changed: Arc<Notify>,
    /// Certificates in use.
    pub credentials: LiveCredentials,
}

impl ProbeSource for ObservationSources {
    fn take_changed_votes(&mut self, state: &State) -> Vec<UpstreamName> {
        self.upstreams.take_changes(state)
    }

    fn vote(&self, upstream: &UpstreamName) -> Option<UpstreamView> {
        self.upstreams.vote(upstream)
    }

    fn report(&self, state: &State, seq: u64, with_rooms: bool) -> NodeReport {
        let embedded =
            state.spec.as_ref().is_none_or(|spec| spec.sessions.store == SessionStoreKind::Embedded);
        let load = self.proxy.as_ref().map(|proxy| (proxy.load(), proxy.live_rooms()));
        let rooms: BTreeSet<_> =
            load.iter().flat_map(|(_, rooms)| rooms.iter().map(|(room, _)| *room)).collect();
        let peers_heard = self.peers_heard.lock().clone();
        let (announced, unannounced) = self.announcements(state);
        NodeReport {
            provider_requests: Box::default(), // filled by the reporter
            node: self.me,
            incarnation: self.incarnation,
            seq,
            format_max: Format::NEWEST,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            applied: Revision(state.revision.0),
            not_ready: self.not_ready(state),
            draining: self.draining.load(Ordering::Relaxed),
            store: self.store(),
            peers_heard,
            upstreams: None,
            vote_changes: Box::default(),
            floating_ips: self.floating_ips(state),
            announced,
            unannounced,
            site_reachable: self.upstreams.is_site_reachable(),
            load: LoadView {
                rooms: u32::try_from(rooms.len()).unwrap_or(u32::MAX),
                tunnels: load.as_ref().map_or(0, |(load, _)| load.tunnels),
                carried: self.relay.as_ref().map_or(0, HostRelay::carried),
                relays: self.relay.as_ref().is_some_and(HostRelay::is_enabled),
                is_full: self.proxy.as_ref().is_some_and(Proxy::is_nearly_full),
                is_busy: self.paths.borrow().is_busy,
            },
            faults: self.faults.all(),
            redis: self.redis.1.view(self.redis.0.as_ref()),
            certificate: self.credentials.view(),
            rooms_in_use: if embedded && with_rooms {
                rooms.into_iter().take(REPORT_ROOMS_MAX).collect()
            } else {
                Vec::new()
            },
        }
    }

    async fn changed(&mut self) -> ObservationChange {
        tokio::select! {
            Ok(()) = self.upstreams.changed() => ObservationChange::Opinions,
            () = self.changed.notified() => ObservationChange::Rest,
            Ok(()) = self.outside.changed() => ObservationChange::Rest,
            () = self.announced.changed() => ObservationChange::Rest,
            Ok(()) = self.media.changed() => ObservationChange::Rest,
            Ok(()) = self.paths.changed() => ObservationChange::Rest,
            Ok(()) = self.obstacles.changed() => ObservationChange::Rest,
        }
    }
}

/// Converts a probe result to the form that is reported.
pub(crate) fn outside_view(answer: ExternalProbeResult) -> OutsideView {
    match answer {
        ExternalProbeResult::Answered { node, token, .. } => OutsideView::Answered { node, token },
        ExternalProbeResult::Silent { port, detail } => OutsideView::Silent { port, detail },
    }
}

const fn port_quality(state: PortState) -> PathQuality {
    match state {
        PortState::Open => PathQuality::Good,
        PortState::Silent => PathQuality::Silent,
        PortState::Unreached => PathQuality::Unreached,
    }
}

impl ObservationSources {
    fn not_ready(&self, state: &State) -> Option<String> {
        let proxy = self.proxy.as_ref()?;
        if self.upstreams.is_empty() && state.spec.as_ref().is_none_or(|spec| !spec.upstreams.is_empty()) {
            return Some("no upstream has been probed yet".to_owned());
        }
        let ready =
            if state.format < Format::AVAILABILITY { self.ready_for_all(state, proxy) } else { Ok(()) };
        ready.err().or_else(|| unable_to_serve(state, self.me, &self.obstacles.borrow()))
    }

    /// Checks readiness for all addresses together, because an older leader has no per-address reasons.
    fn ready_for_all(&self, state: &State, proxy: &Proxy) -> Result<(), String> {
        if let Some(why) = self.unserved(state) {
            return Err(why);
        }
        let mut ips = state.spec.iter().flat_map(|spec| &spec.floating_ips);
        if !ips.any(|ip| !ip.tls_ports.is_empty()) {
            return Ok(());
        }
        let why = proxy.certificates().unusable_reason(TokioRuntime::wall_now());
        why.map_or(Ok(()), |why| Err(format!("it has no certificate: {why}")))
    }

    /// Returns why traffic that a provider routes here would be lost.
    fn unserved(&self, state: &State) -> Option<String> {
        let spec = state.spec.as_ref()?;
        let ip_driver = self.ip_driver.lock();
        let mut routed =
            ip_driver.iter().filter(|(ip, _)| spec.floating_ip(ip).is_some_and(|ip| ip.provider.is_routed()));
        routed.find_map(|(ip, ip_driver)| Some(format!("{ip}: {}", ip_driver.observe().error?)))
    }

    fn store(&self) -> StoreView {
        let status = *self.sessions.store_status().borrow();
        match status {
            StoreStatus::Up { role: twinsite_rooms::StoreRole::Embedded, .. } => StoreView::Embedded,
            StoreStatus::Up { .. } => StoreView::Reachable,
            StoreStatus::Down { why, .. } => StoreView::Unreachable { detail: why.to_string() },
        }
    }

    fn floating_ips(&self, state: &State) -> BTreeMap<FloatingIpName, FloatingIpView> {
        let mut views: BTreeMap<FloatingIpName, FloatingIpView> = BTreeMap::new();
        for (ip, answer) in self.outside.borrow().iter() {
            let ours =
                state.spec.as_ref().map_or_else(|| answer.clone(), |spec| answer.for_cluster(&spec.cluster));
            views.entry(ip.clone()).or_default().outside = Some(outside_view(ours));
        }
        for (ip, ip_driver) in self.ip_driver.lock().iter() {
            let view = views.entry(ip.clone()).or_default();
            let seen = ip_driver.observe();
            (view.held, view.foreign_host) = (seen.attached, seen.foreign_host);
            view.drained = ip_driver.drained();
            let clients = self.proxy.as_ref().map(|proxy| proxy.last_clients(ip)).unwrap_or_default();
            (view.last_clients, view.last_routed_clients) = (clients.any, clients.routed);
            let named = state.spec.as_ref().and_then(|spec| spec.floating_ip(ip));
            view.last_traffic = named.map(|ip| self.traffic.ages(ip)).unwrap_or_default();
        }
        for (ip, status) in self.provider_statuses.each::<TokioRuntime>() {
            let named = state.spec.as_ref().and_then(|spec| spec.floating_ip(&ip));
            if named.is_some_and(|ip| ip.provider.is_routed()) {
                let provider = status.provider();
                let able = f64::from(u8::from(provider == ProviderView::Able));
                metrics::gauge!("twinsite_provider_able", "floating_ip" => ip.to_string()).set(able);
                let view = views.entry(ip).or_default();
                (view.routing, view.call, view.provider) = (status.routing, status.call, Some(provider));
            }
        }
        for (ip, why) in self.obstacles.borrow().iter() {
            views.entry(ip.clone()).or_default().unable = Some(why.clone());
        }
        let paths = Arc::clone(&self.paths.borrow());
        for (ip, path) in &paths.own {
            views.entry(ip.clone()).or_default().path = path.clone();
        }
        for (ip, observer) in &paths.observed {
            views.entry(ip.clone()).or_default().observer = observer.clone();
        }
        for (ip, view) in &mut views {
            let (results, observer) = (self.prober.ports(ip), &mut view.observer);
            observer.has_reached = results.states.values().any(|state| *state != PortState::Unreached);
            observer.ports =
                results.states.into_iter().map(|(port, state)| (port, port_quality(state))).collect();
            observer.silent_for = results.silent_since.map(|since| since.elapsed());
        }
        let media = self.media.borrow();
        for (ip, view) in views.iter_mut().filter(|(_, view)| view.held.is_none()) {
            view.media = media::view(&media, ip); // the holder cannot observe traffic from outside
        }
        views
    }

    /// Returns the instances that announce an address, and those that do not.
    fn announcements(&self, state: &State) -> (Vec<AnnouncedView>, BTreeMap<UpstreamName, Option<String>>) {
        let token = *self.announced_token.lock();
        let (mut announced, mut unannounced) = (Vec::new(), BTreeMap::new());
        for (upstream, seen) in self.announced.now() {
            if let Some(record) = state.announced.get(&upstream) {
                media::announced_gauge(&upstream, record.address).set(u8::from(seen == Ok(record.address)));
            }
            match seen {
                Ok(address) => announced.push(AnnouncedView { upstream, address, token }),
                Err(text) => drop(unannounced.insert(upstream, text)),
            }
        }
        (announced, unannounced)
    }
}
