//! The measurements of this host that its reports contain. `twinsite-cluster-tasks` builds the
//! reports.

use super::health_votes::VoteSource;
use crate::tasks::address::listening::local_ports;
use crate::tasks::address::paths::LastTraffic;
use crate::tasks::address::preflight::Obstacles;
use crate::tasks::address::relay::HostRelay;
use crate::tasks::shared::NodeShared;
use crate::tasks::traffic::announcing::AnnouncementView;
use crate::tasks::traffic::media;
use std::sync::Arc;
use tokio::sync::watch;
use twinsite_cluster_tasks::{
    ClientActivity, HostFacts, HostObservations, NodeRuntime, ObservationChange, PermitIssuer,
    ProxyFacts,
};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::report::CertificateFault;
use twinsite_controller::{MediaView, UpstreamView};
use twinsite_health::MediaAnswers;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{FloatingIpName, Format, State, UpstreamName, WallTime};

pub(in crate::tasks) struct ObservationSources {
    pub shared: Arc<NodeShared>,
    /// Health of the upstreams as probed from this node.
    pub upstreams: VoteSource,
    /// The times of the last traffic on open connections.
    pub traffic: LastTraffic,
    /// The addresses that instances announce.
    pub announced: AnnouncementView,
    /// Results of the media probes.
    pub media: watch::Receiver<MediaAnswers>,
    /// Obstacles that keep this node from serving its addresses.
    pub obstacles: Obstacles,
    /// The permit issuer for this host's Redis endpoint, if it has one.
    pub permits: Option<PermitIssuer>,
    /// Whether `node.toml` has a `[program]`.
    pub has_program: bool,
    /// The end of this host's format hold.
    pub format_held_until: Option<WallTime>,
}

impl ObservationSources {
    /// While an older program is installed, the hold always lasts another day.
    fn end_of_format_hold(&self) -> Option<WallTime> {
        const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

        let has_older_program = self.shared.older_installed_version.lock().is_some();
        let tomorrow = has_older_program.then(|| WallTime(TokioRuntime::wall_now().0 + DAY_MS));
        self.format_held_until.max(tomorrow)
    }
}

impl HostObservations for ObservationSources {
    fn take_changed_votes(&mut self, state: &State) -> Vec<UpstreamName> {
        self.upstreams.take_changes(state)
    }

    fn vote(&self, upstream: &UpstreamName) -> Option<UpstreamView> {
        self.upstreams.vote(upstream)
    }

    fn facts(&self, state: &State) -> HostFacts {
        let announced = self.announced.now();
        for (upstream, seen) in &announced {
            if let Some(record) = state.announced.get(upstream) {
                media::announced_gauge(upstream, record.address)
                    .set(u8::from(*seen == Ok(record.address)));
            }
        }

        HostFacts {
            version: env!("CARGO_PKG_VERSION"),
            format_max: Format::NEWEST,
            format_held_until: self.end_of_format_hold(),
            certificate_fault: self.shared.proxy.as_ref().and_then(certificate_fault),
            has_votes: !self.upstreams.is_empty(),
            is_site_reachable: self.upstreams.is_site_reachable(),
            proxy: self
                .shared
                .relay
                .as_ref()
                .map(|host| proxy_facts(host, state, self.has_program)),
            obstacles: Arc::new(self.obstacles.now(state)),
            announced,
            redis: self.shared.redis.view(self.permits.as_ref()),
            certificate: self.shared.credentials.view(),
            parts: self.shared.parts.lock().clone(),
        }
    }

    fn clients(&self, ip: &FloatingIpSpec) -> ClientActivity {
        let clients = self
            .shared
            .proxy
            .as_ref()
            .map(|proxy| proxy.last_clients(&ip.name))
            .unwrap_or_default();
        let state = self.shared.node.raft.state();
        let ports = state
            .spec
            .as_ref()
            .map(|spec| local_ports(spec, ip, self.shared.node.me));
        ClientActivity {
            connected: clients.any,
            connected_routed: clients.routed,
            acknowledged: self.traffic.ages(&ports.unwrap_or_default()),
        }
    }

    fn media(&self, ip: &FloatingIpName) -> Option<MediaView> {
        media::view(&self.media.borrow(), ip)
    }

    async fn changed(&mut self) -> ObservationChange {
        tokio::select! {
            Ok(()) = self.upstreams.changed() => ObservationChange::Opinions,
            () = self.announced.changed() => ObservationChange::Rest,
            Ok(()) = self.media.changed() => ObservationChange::Rest,
            Ok(()) = self.obstacles.changed() => ObservationChange::Rest,
        }
    }
}

fn certificate_fault(proxy: &twinsite_proxy::Proxy) -> Option<CertificateFault> {
    let certificates = proxy.certificates();
    let now = TokioRuntime::wall_now();
    certificates.unusable_reason(now)?;

    Some(if certificates.has_first_expired(now) {
        CertificateFault::Expired
    } else {
        CertificateFault::Unusable
    })
}

fn proxy_facts(host: &HostRelay, state: &State, has_program: bool) -> ProxyFacts {
    let at_draining_entrances: u32 = state
        .floating_ips
        .keys()
        .filter(|ip| state.is_entrance_draining(ip))
        .map(|ip| host.proxy.in_flight(ip).connections)
        .sum();
    let without_media = u32::try_from(host.stranded_tunnels(|_| true).len()).unwrap_or(u32::MAX);

    ProxyFacts {
        rooms: host
            .proxy
            .live_rooms()
            .iter()
            .map(|(room, _)| *room)
            .collect(),
        tunnels: host.proxy.load().tunnels,
        streams: host.proxy.floating_requests(),
        stranded_tunnels: without_media.saturating_add(host.proxy.local_tunnels()),
        carried: host.carried(state).saturating_add(at_draining_entrances),
        relays: host.is_enabled(),
        has_program,
        is_full: host.proxy.is_nearly_full(),
    }
}
