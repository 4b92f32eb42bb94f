//! Builds a node's report from its probes, its drivers, and the facts about its host.

use super::outside::{ExternalProbeResults, ExternalProber};
use super::paths::PathObservations;
use crate::context::NodeContext;
use crate::peer::peers::PeerRpc;
use crate::peer::report::{ObservationChange, ProbeSource};
use crate::runtime::NodeRuntime;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_controller::report::CertificateFault;
use twinsite_controller::report::{PartsView, REPORT_ROOMS_MAX};
use twinsite_controller::{
    AnnouncedView, CertificateView, FloatingIpView, LoadView, MediaView, NodeReport, PathQuality,
    ProviderView, RedisView, StoreView, UpstreamView,
};
use twinsite_model::spec::{FloatingIpSpec, SessionStoreKind};
use twinsite_model::{
    ClusterSpec, FloatingIpName, Format, NodeId, RoomKey, State, UpstreamName, WallTime,
};
use twinsite_rooms::{Sessions, StoreRole, StoreStatus};

/// For each address that a node could not serve, one line with the reason and the remedy.
pub type PreflightFailures = BTreeMap<FloatingIpName, String>;

/// The measurements that need the proxy, the kernel or other programs.
pub trait HostObservations: Send + 'static {
    /// Returns the upstreams whose votes changed, or were withdrawn, since the last call.
    fn take_changed_votes(&mut self, state: &State) -> Vec<UpstreamName>;
    /// Returns the vote on an upstream, as of the last [`Self::take_changed_votes`].
    fn vote(&self, upstream: &UpstreamName) -> Option<UpstreamView>;
    fn facts(&self, state: &State) -> HostFacts;
    fn clients(&self, ip: &FloatingIpSpec) -> ClientActivity;
    /// Returns the result of the media probes through an address.
    fn media(&self, ip: &FloatingIpName) -> Option<MediaView>;
    /// Completes when a change needs an immediate report.
    fn changed(&mut self) -> impl Future<Output = ObservationChange> + Send;
}

/// The present facts about a host.
pub struct HostFacts {
    pub version: &'static str,
    pub format_max: Format,
    pub format_held_until: Option<WallTime>,
    /// Why no client can be served at a TLS port.
    pub certificate_fault: Option<CertificateFault>,
    /// Whether any upstream has been probed.
    pub has_votes: bool,
    /// Whether an upstream at this node's site is not known to be gone.
    pub is_site_reachable: bool,
    /// A witness has none.
    pub proxy: Option<ProxyFacts>,
    pub obstacles: Arc<PreflightFailures>,
    /// The address that each responding instance announces. The error is its invalid text, or
    /// `None` if it reports no address.
    pub announced: BTreeMap<UpstreamName, Result<IpAddr, Option<String>>>,
    /// Observations of the Redis session store, if the cluster manages one.
    pub redis: RedisView,
    pub certificate: Option<CertificateView>,
    /// The tests of the other parts of a client's path.
    pub parts: Option<Arc<PartsView>>,
}

#[derive(Debug, Default)]
pub struct ProxyFacts {
    /// Rooms with participants through this node.
    pub rooms: BTreeSet<RoomKey>,
    /// Number of open `WebSocket` connections and connections of TCP routes.
    pub tunnels: u32,
    /// Number of running requests at floating IPs, such as downloads.
    pub streams: u32,
    /// Number of tunnels whose forwarded media would not follow a move.
    pub stranded_tunnels: u32,
    /// Number of connections that this host still serves from before a move or a reload.
    pub carried: u32,
    /// Whether the node can keep its connections through a planned move, and relay those of others.
    pub relays: bool,
    /// Whether another program uses the floating IPs on this host.
    pub has_program: bool,
    /// Whether the node is so near its limit of connections that it may reject probes.
    pub is_full: bool,
}

/// The time since the last sign of a client, at each port of an address.
#[derive(Debug, Default)]
pub struct ClientActivity {
    pub connected: BTreeMap<u16, Duration>,
    /// The same for the clients beyond the router.
    pub connected_routed: BTreeMap<u16, Duration>,
    /// Since such a client acknowledged data on an open connection.
    pub acknowledged: BTreeMap<u16, Duration>,
}

/// Returns why a node could serve none of the addresses that it may own.
pub fn unable_to_serve(state: &State, me: NodeId, obstacles: &PreflightFailures) -> Option<String> {
    let spec = state.spec.as_ref()?;
    let mut first = None;
    for ip in spec.service_ips().filter(|ip| spec.is_candidate(ip, me)) {
        let why = obstacles.get(&ip.name)?;
        first.get_or_insert_with(|| format!("{} could not be served here: {why}", ip.name));
    }
    first
}

/// The sources of a node's reports.
pub struct ReportBuilder<M: NodeRuntime, P: PeerRpc, H> {
    context: Arc<NodeContext<M, P>>,
    host: H,
    sessions: Sessions,
    prober: Arc<ExternalProber>,
    outside: watch::Receiver<ExternalProbeResults>,
    paths: watch::Receiver<Arc<PathObservations>>,
}

impl<M: NodeRuntime, P: PeerRpc, H: HostObservations> ProbeSource for ReportBuilder<M, P, H> {
    fn take_changed_votes(&mut self, state: &State) -> Vec<UpstreamName> {
        self.host.take_changed_votes(state)
    }

    fn vote(&self, upstream: &UpstreamName) -> Option<UpstreamView> {
        self.host.vote(upstream)
    }

    /// Collects this node's readiness, load, faults and views of the addresses for the leader. The
    /// caller adds the votes on the upstreams' health.
    ///
    /// `seq` numbers the reports of this process, so that the leader can ignore an overtaken one.
    fn report(&self, state: &State, seq: u64, with_rooms: bool) -> NodeReport {
        let context = &self.context;
        let facts = self.host.facts(state);

        // A witness has no proxy, so readiness does not apply to it.
        let not_ready = if facts.proxy.is_some() {
            self.not_ready(state, &facts)
        } else {
            None
        };

        let proxy = facts.proxy.unwrap_or_default();

        // The embedded session store has the pins in the cluster's state, where the leader expires
        // those of unused rooms. With an external store, the leader needs no list of rooms.
        let is_embedded = state
            .spec
            .as_ref()
            .is_none_or(|spec| spec.sessions.store == SessionStoreKind::Embedded);
        let room_count = u32::try_from(proxy.rooms.len()).unwrap_or(u32::MAX);
        let mut rooms_in_use = Vec::new();
        if is_embedded && with_rooms {
            rooms_in_use.extend(proxy.rooms.into_iter().take(REPORT_ROOMS_MAX));
        }

        let peers_heard = context.peers_heard.lock().clone();
        let is_busy = self.paths.borrow().is_busy;

        let mut report = NodeReport {
            format_max: facts.format_max,
            format_held_until: facts.format_held_until,
            version: facts.version.to_owned(),
            applied: state.revision,
            not_ready,
            certificate_fault: facts.certificate_fault,
            draining: context.is_draining(),
            store: self.store(),
            peers_heard,
            round_trips: context.margins.reported_round_trips(),
            links: context.margins.reported_links(M::boot_now()),
            floating_ips: state
                .spec
                .as_ref()
                .map(|spec| self.floating_ips(spec, &facts.obstacles))
                .unwrap_or_default(),
            site_reachable: facts.is_site_reachable,
            load: LoadView {
                rooms: room_count,
                tunnels: proxy.tunnels,
                streams: proxy.streams,
                stranded_tunnels: proxy.stranded_tunnels,
                carried: proxy.carried,
                relays: proxy.relays,
                has_program: proxy.has_program,
                is_full: proxy.is_full,
                is_busy,
            },
            faults: context.faults.all(),
            routes: Box::new(context.faults.routes()),
            redis: facts.redis,
            certificate: facts.certificate,
            parts: facts.parts,
            rooms_in_use,
            ..NodeReport::empty(context.me, context.incarnation, seq)
        };
        context.writers.lock().add_to(&mut report);

        // Each meeting instance is listed with the media address that it announces, or as lacking a
        // valid one. The session token shows which moves this node's choice has taken into account.
        let token = *context.announced_token.lock();
        for (upstream, seen) in facts.announced {
            match seen {
                Ok(address) => report.announced.push(AnnouncedView {
                    upstream,
                    address,
                    token,
                }),
                Err(text) => drop(report.unannounced.insert(upstream, text)),
            }
        }
        report
    }

    async fn changed(&mut self) -> ObservationChange {
        tokio::select! {
            biased;
            change = self.host.changed() => change,
            () = self.context.report_soon.notified() => ObservationChange::Rest,
            Ok(()) = self.outside.changed() => ObservationChange::Rest,
            Ok(()) = self.paths.changed() => ObservationChange::Rest,
        }
    }
}

impl<M: NodeRuntime, P: PeerRpc, H: HostObservations> ReportBuilder<M, P, H> {
    pub fn new(
        context: Arc<NodeContext<M, P>>,
        host: H,
        sessions: Sessions,
        prober: Arc<ExternalProber>,
        paths: watch::Receiver<Arc<PathObservations>>,
    ) -> Self {
        Self {
            context,
            host,
            sessions,
            outside: prober.answers(),
            prober,
            paths,
        }
    }

    fn not_ready(&self, state: &State, facts: &HostFacts) -> Option<String> {
        if !facts.has_votes
            && state
                .spec
                .as_ref()
                .is_none_or(|spec| !spec.upstreams.is_empty())
        {
            return Some("no upstream has been probed yet".to_owned());
        }

        unable_to_serve(state, self.context.me, &facts.obstacles)
    }

    fn store(&self) -> StoreView {
        let status = *self.sessions.store_status().borrow();
        match status {
            StoreStatus::Up {
                role: StoreRole::Embedded,
            } => StoreView::Embedded,
            StoreStatus::Up {
                role: StoreRole::Primary,
            } => StoreView::Reachable,
            StoreStatus::Down { why } => StoreView::Unreachable {
                detail: why.to_string(),
            },
        }
    }

    /// Returns a view of each address that has a local driver or any observation. Also sets the
    /// gauge `twinsite_provider_able`.
    fn floating_ips(
        &self,
        spec: &ClusterSpec,
        obstacles: &PreflightFailures,
    ) -> BTreeMap<FloatingIpName, FloatingIpView> {
        let outside = Arc::clone(&self.outside.borrow());
        let paths = Arc::clone(&self.paths.borrow());
        let mut providers = self.context.provider_statuses.each::<M>();
        let mut views = BTreeMap::new();

        for ip in spec.floating_ips.with_spares() {
            let mut view = FloatingIpView {
                outside: outside
                    .get(&ip.name)
                    .map(|result| result.view(&spec.cluster)),
                unable: obstacles.get(&ip.name).cloned(),
                path: paths.own.get(&ip.name).cloned().unwrap_or_default(),
                way: paths.ways.get(&ip.name).cloned().unwrap_or_default(),
                observer: paths.observed.get(&ip.name).cloned().unwrap_or_default(),
                ..FloatingIpView::default()
            };

            let driver = self.context.ip_driver.of(&ip.name);
            // Only a node that may own the address has a driver, and can have clients there.
            if let Some(driver) = &driver {
                let seen = driver.observe();
                let clients = self.host.clients(ip);
                view.held = seen.attached;
                view.foreign_host = seen.foreign_host;
                view.drained = driver.drained();
                view.last_clients = clients.connected;
                view.last_routed_clients = clients.connected_routed;
                view.last_traffic = clients.acknowledged;
            }

            // The address moves through a provider's API. Only a host with credentials has a
            // status.
            if ip.reach().needs_calls()
                && let Some(status) = providers.remove(&ip.name)
            {
                let provider = status.provider();
                let is_able = u8::from(provider == ProviderView::Able);
                metrics::gauge!("twinsite_provider_able", "floating_ip" => ip.name.to_string())
                    .set(is_able);
                view.routing = status.routing;
                view.call = status.call;
                view.credentials_at = status.credentials_at;
                view.provider = Some(provider);
            }

            let ports = self.prober.ports(&ip.name);
            // `Unreached` marks a port that has never answered this node.
            view.observer.has_reached = ports
                .states
                .values()
                .any(|state| *state != PathQuality::Unreached);
            view.observer.silent_for = ports.silent_since.map(|since| M::boot_now().since(since));
            view.observer.ports = ports.states;

            // The holder reaches the address locally, so its probes do not take the clients' way.
            if view.held.is_none() {
                view.media = self.host.media(&ip.name);
            }

            if driver.is_some() || view != FloatingIpView::default() {
                views.insert(ip.name.clone(), view);
            }
        }
        views
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_that_could_be_served_is_enough() {
        let mut spec = crate::example::spec();
        let mut second = spec.floating_ips[0].clone();
        second.name = "second".parse().unwrap();
        let names = [spec.floating_ips[0].name.clone(), second.name.clone()];
        spec.floating_ips = vec![spec.floating_ips[0].clone(), second].into();

        let me = spec.candidates(&spec.floating_ips[0]).next().unwrap().id;
        let state = State {
            spec: Some(Arc::new(spec)),
            ..State::default()
        };
        let why = "port 80 is taken".to_owned();
        let mut obstacles = PreflightFailures::from([(names[0].clone(), why.clone())]);
        assert_eq!(unable_to_serve(&state, me, &obstacles), None);

        obstacles.insert(names[1].clone(), why);
        assert!(
            unable_to_serve(&state, me, &obstacles)
                .is_some_and(|reason| reason.contains("port 80"))
        );
        assert_eq!(
            unable_to_serve(&state, NodeId(99), &obstacles),
            None,
            "it may own none"
        );
    }
}
