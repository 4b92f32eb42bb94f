//! Media sent to a floating IP. Forwards it to the instance that owns the port, probes it from
//! outside, and reconnects rooms whose instance announces a new address.
//!
//! A site *floats* if its instances announce a floating IP.

use futures_util::FutureExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::{Arrival, Arrivals, record_task_progress};
use twinsite_controller::MediaView;
use twinsite_controller::report::REPORT_MEDIA_MAX;
use twinsite_floating_ip::{
    ForwardedAddress, ForwardingError, forward_media, packets_are_not_forwarded,
};
use twinsite_health::{
    MediaAnswer, MediaAnswers, MediaProbes, MediaTarget, stale_announcement_age,
};
use twinsite_model::spec::{
    AnnounceMode, FloatingIpSpec, MediaPlan, NodeSpec, ProviderKind, SiteSpec, UpstreamSpec,
};
use twinsite_model::state::shared_map::changed_keys;
use twinsite_model::{ClusterSpec, FloatingIpName, SiteName, State, UpstreamName};
use twinsite_proxy::{Proxy, RoomTunnels};

/// Interval at which this host's forwarding rules are reconciled.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
/// Period over which rooms are reconnected, one at a time.
const REJOIN_PERIOD: Duration = Duration::from_secs(2);
/// Time by which a tunnel may be newer than its participant's address, because Socket.IO can begin
/// with polling.
const UPGRADE_TIME: Duration = Duration::from_secs(1);

/// Handle for this node's media forwarding and probes.
#[derive(Clone)]
pub(crate) struct MediaForwarder {
    /// This node's site, if the node may hold addresses.
    site: Option<SiteName>,
    wanted: Arc<Mutex<DesiredMediaRules>>,
    reconfigured: Arc<Notify>,
    probes: Arc<MediaProbes>,
}

#[derive(Default)]
struct DesiredMediaRules {
    rules: Vec<ForwardedAddress>,
    /// Whether our rules may exist, including leftovers of an earlier incarnation.
    may_exist: bool,
    /// The last error, kept so that it is logged only once.
    failure: Option<String>,
}

impl MediaForwarder {
    /// Creates the handle without any rules. A node that never holds an address only probes.
    pub(crate) fn new(me: &NodeSpec, probes: MediaProbes) -> Self {
        let site = me.kind.may_own().then(|| me.site.clone());
        let wanted = DesiredMediaRules {
            may_exist: site.is_some(),
            ..DesiredMediaRules::default()
        };
        Self {
            site,
            wanted: Arc::new(Mutex::new(wanted)),
            reconfigured: Arc::default(),
            probes: Arc::new(probes),
        }
    }

    /// Applies a new specification.
    pub(crate) fn configure(&self, spec: &ClusterSpec) {
        let on_network = || {
            spec.first_entrances()
                .filter(|ip| ip.provider != ProviderKind::Loopback)
        };
        let may_hold = |ip: &&FloatingIpSpec| {
            self.site
                .as_ref()
                .is_some_and(|site| spec.owner_sites(ip).contains(&site))
        };

        let rules = on_network().filter(may_hold).filter_map(|ip| {
            let address = ip.address?;
            let routes = spec.media_routes(address);
            Some(ForwardedAddress { address, routes })
        });
        let rules = rules
            .filter(|forwarded| !forwarded.routes.is_empty())
            .collect();
        self.wanted.lock().rules = rules;
        self.reconfigured.notify_one();
    }

    /// Chooses the targets of the probes, which depend on the specification and the owners.
    ///
    /// Each instance is probed at its own port of each floating IP through which its media arrives.
    pub(crate) fn choose_targets(&self, state: &State) {
        let Some(spec) = &state.spec else { return };
        let floats = |site: &SiteSpec| site.announce == AnnounceMode::Floating;
        // No media goes to a floating IP, so there is nothing to probe.
        if !spec.media.forward && !spec.sites.iter().any(floats) {
            return self.probes.configure(Vec::new());
        }

        // If the ports do not suffice, the plan is empty and nothing is probed.
        let plan = MediaPlan::of(spec).unwrap_or_default();
        let mut targets = Vec::new();

        for ip in spec
            .first_entrances()
            .filter(|ip| ip.provider != ProviderKind::Loopback)
        {
            let owner = state
                .owner(&ip.name)
                .and_then(|owner| spec.node(owner.node));
            // The instances on the owner's host use the address only if their site floats.
            let owner_host = owner
                .filter(|node| spec.site(&node.site).is_some_and(floats))
                .map(|node| node.peer.ip());

            // Without forwarding, media reaches only the instances on the owner's host.
            let receives = |upstream: &&UpstreamSpec| {
                let is_beside_owner = || owner_host.is_some() && address_of(upstream) == owner_host;
                spec.media.forward || is_beside_owner()
            };
            targets.extend(
                spec.upstreams
                    .iter()
                    .filter(receives)
                    .filter_map(|upstream| {
                        let address =
                            SocketAddr::new(ip.address?, plan.ports(&upstream.name)?.probe());
                        Some(MediaTarget {
                            ip: ip.name.clone(),
                            upstream: upstream.name.clone(),
                            address,
                        })
                    }),
            );
        }
        self.probes.configure(targets);
    }

    /// Probes again soon, because an address has moved.
    pub(crate) fn moved(&self, state: &State) {
        self.choose_targets(state);
        self.probes.probe_soon();
    }

    /// Returns the results of this node's media probes.
    pub(crate) fn answers(&self) -> tokio::sync::watch::Receiver<MediaAnswers> {
        self.probes.answers()
    }

    /// Reconciles this host's rules. Never returns.
    pub(crate) async fn run(self) {
        if self.site.is_none() {
            return std::future::pending().await;
        }
        loop {
            self.reconcile().await;
            if self.wanted.lock().failure.is_none() {
                record_task_progress();
            }
            let _elapsed =
                tokio::time::timeout(RECONCILE_INTERVAL, self.reconfigured.notified()).await;
        }
    }

    /// Stops forwarding and removes all rules.
    pub(crate) async fn end(&self) {
        self.wanted.lock().rules.clear();
        self.reconcile().await;
    }

    async fn reconcile(&self) {
        let wanted = Arc::clone(&self.wanted);
        // The lock serialises the calls, and each uses the latest desired rules.
        let work = move || wanted.lock().reconcile();
        drop(tokio::task::spawn_blocking(work).await); // fails only during process shutdown
    }
}

impl DesiredMediaRules {
    /// Makes the kernel's rules equal to `rules`, which also repairs changes by other programs.
    /// Records why forwarding does not work. The call blocks.
    fn reconcile(&mut self) {
        if self.rules.is_empty() && !self.may_exist {
            return;
        }

        let failure = match forward_media(&self.rules) {
            Ok(changed) => {
                self.may_exist = !self.rules.is_empty();
                if changed {
                    tracing::info!(
                        addresses = self.rules.len(),
                        "media forwarding rules updated"
                    );
                    metrics::counter!("twinsite_media_rules_written_total").increment(1);
                }

                // The rules reach other hosts only if the kernel's forwarding sysctl is on.
                let setting = self
                    .rules
                    .iter()
                    .find_map(|rules| packets_are_not_forwarded(rules.address));
                setting.map(|key| format!("packet forwarding is disabled; set {key} = 1"))
            }
            // Without permission to create rules, there are none to remove.
            Err(ForwardingError::NotAllowed) if self.rules.is_empty() => {
                self.may_exist = false;
                None
            }
            Err(error) => Some(error.to_string()),
        };

        let is_forwarding = failure.is_none() && !self.rules.is_empty();
        metrics::gauge!("twinsite_media_forwarding").set(u8::from(is_forwarding));

        if failure != self.failure
            && let Some(failure) = &failure
        {
            tracing::error!("{failure}");
        }
        self.failure = failure;
    }
}

fn address_of(upstream: &UpstreamSpec) -> Option<IpAddr> {
    upstream.address.parse().ok().as_ref().map(SocketAddr::ip)
}

/// Summarises the media probes of one floating IP for the node's report.
pub(crate) fn view(answers: &MediaAnswers, ip: &FloatingIpName) -> Option<MediaView> {
    let mut view = None;
    for ((_, upstream), answer) in answers.iter().filter(|((of, _), _)| of == ip) {
        let view: &mut MediaView = view.get_or_insert_default();
        let lost = match answer {
            MediaAnswer::Reached => {
                view.reached += 1;
                continue;
            }
            // The instance does not use our configuration and ignores probes, so only its host is
            // known to be up.
            MediaAnswer::Unattended => continue,
            MediaAnswer::Misled { by } => format!("`{by}` answers at its ports"),
            MediaAnswer::Silent => "no answer at its ports".to_owned(),
        };
        if view.lost.len() < REPORT_MEDIA_MAX {
            view.lost.insert(upstream.clone(), lost);
        }
    }
    view
}

/// Returns the gauge that is 1 while an instance announces an address.
pub(crate) fn announced_gauge(upstream: &UpstreamName, address: IpAddr) -> metrics::Gauge {
    let upstream = upstream.to_string();
    let address = address.to_string();
    metrics::gauge!("twinsite_announced", "upstream" => upstream, "address" => address)
}

/// Reconnects rooms whose instance announces a new address, because participants keep the old
/// address while they stay connected.
#[derive(Debug, Default)]
pub(crate) struct RoomReconnector {
    announced: BTreeMap<UpstreamName, IpAddr>,
    /// The addresses that a provider is moving. Each token is cancelled at the end of that move.
    moving: BTreeMap<IpAddr, CancellationToken>,
}

impl RoomReconnector {
    /// Reconnects the rooms of each instance whose announcement differs from that of the last pass.
    pub(crate) fn follow(
        &mut self,
        before: &State,
        state: &State,
        arrivals: &Arrivals,
        proxy: Option<&Proxy>,
    ) {
        self.follow_moves(state, arrivals);
        for upstream in changed_keys(&before.announced, &state.announced) {
            if let Some(record) = state.announced.get(upstream) {
                self.follow_announcement(state, upstream, record.address, proxy);
            }
        }
    }

    /// Tracks the routed addresses whose new route has not been observed yet.
    fn follow_moves(&mut self, state: &State, arrivals: &Arrivals) {
        let is_moving = |ip: &&FloatingIpSpec| {
            let operation = state
                .floating_ips
                .get(&ip.name)
                .and_then(|entry| entry.operation.as_ref());
            let is_unassigned = operation.is_some_and(|operation| operation.token.is_none());
            ip.reach().is_routed() && (is_unassigned || arrivals.of(&ip.name) == Arrival::Pending)
        };

        let mut ended = std::mem::take(&mut self.moving);
        let ips = state.spec.iter().flat_map(|spec| spec.service_ips());
        for address in ips.filter(is_moving).filter_map(|ip| ip.address) {
            self.moving
                .insert(address, ended.remove(&address).unwrap_or_default());
        }
        ended.values().for_each(CancellationToken::cancel);
    }

    /// Records an instance's announced address. Returns the previous address if it differs.
    fn record(&mut self, upstream: &UpstreamName, address: IpAddr) -> Option<IpAddr> {
        let before = self
            .announced
            .insert(upstream.clone(), address)
            .filter(|before| *before != address);
        if let Some(before) = before {
            announced_gauge(upstream, before).set(0.0);
        }
        announced_gauge(upstream, address).set(1.0);
        before
    }

    /// Records an instance's announced address, and returns whether its participants must
    /// reconnect. They need not if they use the site's own address or a forwarding one, which keep
    /// working.
    fn record_and_check_stale(
        &mut self,
        state: &State,
        upstream: &UpstreamName,
        address: IpAddr,
    ) -> bool {
        let Some(before) = self.record(upstream, address) else {
            return false;
        };
        let spec = state.spec.as_ref();
        let site = spec.and_then(|spec| spec.site(&spec.upstream(upstream)?.site));
        let forwards = spec.is_some_and(|it| {
            it.media.forward
                && it
                    .floating_ips
                    .with_spares()
                    .iter()
                    .any(|ip| ip.address == Some(before))
        });
        !forwards && site.is_some_and(|site| site.announced_ip != Some(before))
    }

    /// Records an instance's announced address. If the former one stops working, it closes the
    /// tunnels of the instance's rooms, one room at a time. Clients treat that as a network error
    /// and reconnect.
    fn follow_announcement(
        &mut self,
        state: &State,
        upstream: &UpstreamName,
        address: IpAddr,
        proxy: Option<&Proxy>,
    ) {
        // If a provider is still moving the former address, this signals the end of that move. It
        // is read first, because the next call overwrites the former address.
        let move_ended = self
            .announced
            .get(upstream)
            .and_then(|before| self.moving.get(before))
            .cloned();
        let is_stale = self.record_and_check_stale(state, upstream, address);
        if !is_stale {
            return;
        }
        let Some(proxy) = proxy else {
            return;
        };

        let mut rooms = proxy.rooms_at(upstream);
        if rooms.is_empty() {
            return;
        }

        // At this port, the instance tells when it last handed out its former address.
        let probe_address = state.spec.as_ref().and_then(|spec| {
            let port = MediaPlan::of(spec).ok()?.ports(upstream)?.probe();
            Some(SocketAddr::new(address_of(spec.upstream(upstream)?)?, port))
        });

        let upstream = upstream.clone();
        fastrand::shuffle(&mut rooms);

        tokio::spawn(
            async move {
                // Media at the former address works until the provider changes the route.
                // Participants who reconnected earlier could be interrupted again by that change.
                if let Some(move_ended) = move_ended {
                    move_ended.cancelled().await;
                }

                if let Some(probe_address) = probe_address {
                    rooms = with_former_address(rooms, probe_address).await;
                }

                tracing::info!(
                    %upstream,
                    rooms = rooms.len(),
                    "announced address changed; reconnecting rooms"
                );

                // The rooms take turns in their shuffled order, so that the instance does not get
                // all reconnections at once.
                let pause = REJOIN_PERIOD / u32::try_from(rooms.len().max(1)).unwrap_or(u32::MAX);
                for room in rooms {
                    room.end();
                    tokio::time::sleep(pause).await;
                }
            }
            .boxed(),
        );
    }
}

/// Keeps the tunnels whose participants may have got the instance's former address.
///
/// This node may learn of the change minutes late. So it asks the instance when it last handed out
/// that address, and omits the tunnels that opened later. Without a response it omits none.
async fn with_former_address(
    rooms: Vec<RoomTunnels>,
    probe_address: SocketAddr,
) -> Vec<RoomTunnels> {
    let Some(age) = stale_announcement_age(probe_address).await else {
        return rooms;
    };

    let cutoff = (Instant::now() + UPGRADE_TIME).checked_sub(age);
    rooms
        .into_iter()
        .filter_map(|room| room.opened_before(cutoff?))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_of_a_moved_address_reconnect() {
        let spec = include_str!("../../../../../../deploy/example/cluster.toml");
        let spec = twinsite_model::spec::from_toml(spec).unwrap();
        let upstream = spec.upstreams[0].name.clone();
        let own = spec.sites[0].announced_ip.unwrap();
        let floating = spec.floating_ips[0].address.unwrap();
        let state = State {
            spec: Some(Arc::new(spec)),
            ..State::default()
        };

        let mut rejoining = RoomReconnector::default();
        let mut after =
            |address: IpAddr| rejoining.record_and_check_stale(&state, &upstream, address);
        assert!(!after(own), "the first that is known");
        assert!(!after(floating), "the site's own address goes on working");
        assert!(!after(floating));
        assert!(after(own));
        assert!(!after(own), "once");
    }

    #[test]
    fn lost_media_is_reported_but_unattended_ports_are_not() {
        let ip: FloatingIpName = "public".parse().unwrap();
        let other: FloatingIpName = "other".parse().unwrap();
        let name = |name: &str| UpstreamName::new(name).unwrap();
        let answers = [
            ((ip.clone(), name("a")), MediaAnswer::Reached),
            ((ip.clone(), name("b")), MediaAnswer::Unattended),
            ((ip.clone(), name("c")), MediaAnswer::Silent),
            (
                (ip.clone(), name("d")),
                MediaAnswer::Misled { by: "a".to_owned() },
            ),
        ];

        let answers = Arc::new(BTreeMap::from(answers));
        let view = view(&answers, &ip).unwrap();
        assert_eq!(view.reached, 1);
        assert_eq!(
            view.lost
                .keys()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            ["c", "d"]
        );
        assert_eq!(super::view(&answers, &other), None);
    }
}
