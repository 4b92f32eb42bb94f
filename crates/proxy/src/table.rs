//! The routing table: all data that requests need, computed once per change of the replicated state.

use crate::admission::LogThrottle;
use crate::edits::Edits;
use crate::files::FileServer;
use crate::loss::LossDetector;
use crate::match_input::MatchInput;
use crate::outlier_detection::{OutlierDetector, SlowStart};
use crate::request_stats::RequestStats;
use crate::room_name::RoomSelector;
use crate::route_options::FailureRule;
use crate::route_patterns::{HostPattern, PathPattern};
use crate::tls::{CertificateSources, Challenges};
use arc_swap::ArcSwap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use twinsite_connector::ConnectTarget;
use twinsite_model::spec::{
    Balance, Compression, HeaderEdits, HealthSpec, MatchSpec, ProxySpec, RedirectSpec, RespondSpec,
    RewriteSpec, RouteSpec, Scheme, Sticky, Template,
};
use twinsite_model::{
    FloatingIpName, RouteName, SiteName, State, TicketSecret, UpstreamName, Verdict, rendezvous,
};

/// Immutable once published.
#[derive(Debug)]
pub struct RoutingTable {
    pub(crate) routes: Vec<Route>,
    pub(crate) upstreams: Vec<Upstream>,
    index: BTreeMap<UpstreamName, usize>,
    by_id: BTreeMap<u64, usize>,
    /// Indices of the unhealthy upstreams.
    pub(crate) unhealthy: Vec<usize>,
    pub(crate) limits: ProxySpec,
    pub(crate) health: HealthSpec,
    /// The shortest body idle timeout of any route.
    pub(crate) silence_min: Duration,
    /// The site preference of each floating IP. Requests at a node's own addresses use that of the first floating IP.
    site_orders: BTreeMap<FloatingIpName, Vec<SiteName>>,
    default_order: Vec<SiteName>,
    /// The TLS ports of each floating IP.
    tls_ports: BTreeMap<FloatingIpName, Vec<u16>>,
    pub(crate) certificates: CertificateSources,
    pub(crate) challenges: Challenges,
    /// The secrets from which TLS ticket keys are derived, newest first.
    pub(crate) ticket_secrets: Vec<TicketSecret>,
}

/// One upstream, as the proxy sees it.
#[derive(Debug, Clone)]
pub(crate) struct Upstream {
    pub(crate) name: UpstreamName,
    /// Hash of the name, for cookies. It is the same on all nodes.
    pub(crate) id: u64,
    pub(crate) target: Arc<ConnectTarget>,
    pub(crate) weight: u32,
    pub(crate) verdict: Verdict,
    pub(crate) load: Arc<UpstreamLoad>,
    pub(crate) tally: Arc<RequestStats>,
}

/// This node's counters and state for an upstream. They outlive tables.
#[derive(Debug)]
pub(crate) struct UpstreamLoad {
    /// Requests in flight plus tunnels. `least_conn` uses this count.
    pub(crate) open: AtomicU32,
    /// Number of tunnels.
    pub(crate) tunnels: AtomicU32,
    /// Whether the upstream is given up, and tunnels to it must end.
    pub(crate) given_up: watch::Sender<bool>,
    pub(crate) loss: LossDetector,
    /// Ejection state on this node.
    pub(crate) outlier_detector: OutlierDetector,
    /// Slow start state.
    pub(crate) slow_start_state: SlowStart,
    /// Whether the upstream was unhealthy in the previous table.
    pub(crate) was_unhealthy: AtomicBool,
    /// Limits the warnings about rejected responses.
    pub(crate) rejection_log: LogThrottle,
}

impl Default for UpstreamLoad {
    fn default() -> Self {
        Self {
            open: AtomicU32::new(0),
            tunnels: AtomicU32::new(0),
            given_up: watch::Sender::new(false),
            loss: LossDetector::default(),
            outlier_detector: OutlierDetector::default(),
            slow_start_state: SlowStart::default(),
            was_unhealthy: AtomicBool::new(false),
            rejection_log: LogThrottle::new(),
        }
    }
}

/// Counts one request or tunnel until dropped.
#[derive(Debug)]
pub(crate) struct UpstreamGuard {
    pub(crate) load: Arc<UpstreamLoad>,
    tunnel: bool,
}

impl UpstreamLoad {
    /// Applies the verdict from a new table. A recovered upstream begins its slow start.
    pub(crate) fn apply_verdict(&self, verdict: Verdict, slow_start: Duration) {
        let was_unhealthy = self.was_unhealthy.swap(verdict == Verdict::Unhealthy, Ordering::Relaxed);
        if was_unhealthy && verdict != Verdict::Unhealthy {
            self.slow_start_state.begin(slow_start);
            self.loss.review(None);
        }
    }

    /// Whether the upstream is unhealthy, and this node finds it gone or hung.
    pub(crate) fn is_lost(&self) -> bool {
        self.loss.is_lost()
    }

    pub(crate) fn set_given_up(&self, given_up: bool) {
        self.given_up.send_if_modified(|known| std::mem::replace(known, given_up) != given_up);
    }

    pub(crate) fn open(self: &Arc<Self>, tunnel: bool) -> UpstreamGuard {
        self.open.fetch_add(1, Ordering::Relaxed);
        if tunnel {
            self.tunnels.fetch_add(1, Ordering::Relaxed);
        }
        UpstreamGuard { load: Arc::clone(self), tunnel }
    }
}

impl Drop for UpstreamGuard {
    fn drop(&mut self) {
        self.load.open.fetch_sub(1, Ordering::Relaxed);
        if self.tunnel {
            self.load.tunnels.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// A route with its upstreams, grouped by verdict and site.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) name: RouteName,
    pub(crate) tally: Arc<RequestStats>,
    hosts: Vec<HostPattern>,
    path: PathPattern,
    /// Conditions other than host and path, if there are any.
    matches: Option<MatchSpec>,
    /// All rewrites in order, including `strip_prefix` and `files.try_files`.
    pub(crate) rewrites: Vec<RewriteSpec>,
    pub(crate) files: Option<Arc<FileServer>>,
    /// The direct response, if the route has one.
    pub(crate) own_answer: Option<DirectResponse>,
    /// Header edits for requests and for responses.
    pub(crate) request_edits: Option<Edits>,
    pub(crate) response_edits: Option<Edits>,
    pub(crate) compress: Vec<Compression>,
    pub(crate) balance: Balance,
    pub(crate) hash_key: Option<Template>,
    pub(crate) failure_rule: Option<FailureRule>,
    /// The body limit, if it differs from that of the proxy.
    pub(crate) body_bytes_max: Option<u64>,
    /// Whether its upstreams have different weights.
    pub(crate) is_uneven: bool,
    pub(crate) rooms: RoomSelector,
    pub(crate) sticky: Option<Sticky>,
    /// The protocols besides WebSocket to which a request may upgrade.
    pub(crate) upgrades: Vec<String>,
    pub(crate) connect_timeout: Duration,
    pub(crate) response_timeout: Duration,
    pub(crate) body_idle_timeout: Duration,
    pub(crate) tunnel_idle_timeout: Duration,
    /// Indices into [`RoutingTable::upstreams`].
    members: BTreeSet<usize>,
    /// The same indices, by verdict and site.
    by_verdict: BTreeMap<Verdict, BTreeMap<SiteName, Vec<usize>>>,
}

/// A response that a route produces without an upstream.
#[derive(Debug)]
pub(crate) enum DirectResponse {
    Redirect(RedirectSpec),
    Respond(RespondSpec),
}

impl RoutingTable {
    /// Builds the table from the replicated state.
    pub fn build(state: &State) -> Self {
        let Some(spec) = &state.spec else { return Self::empty() };
        let upstreams: Vec<Upstream> = spec
            .upstreams
            .iter()
            .map(|upstream| Upstream {
                name: upstream.name.clone(),
                id: rendezvous::score(upstream.name.as_str(), spec.cluster.as_str().as_bytes()),
                target: Arc::new(ConnectTarget::of(upstream)),
                weight: upstream.weight,
                verdict: state.verdict(&upstream.name),
                load: Arc::default(),
                tally: Arc::new(RequestStats::new(0)), // replaced on publication
            })
            .collect();
        let index: BTreeMap<UpstreamName, usize> =
            upstreams.iter().enumerate().map(|(index, upstream)| (upstream.name.clone(), index)).collect();
        let sites: Vec<&SiteName> = spec.upstreams.iter().map(|upstream| &upstream.site).collect();
        let routes: Vec<Route> =
            spec.routes.iter().map(|route| Route::build(route, &upstreams, &index, &sites)).collect();
        let site_orders =
            spec.floating_ips.iter().map(|ip| (ip.name.clone(), state.site_preference(Some(ip)))).collect();
        let default_order = state.site_preference(spec.floating_ips.first());
        let limits = spec.proxy.clone();
        let silences = routes.iter().map(|route| route.body_idle_timeout);
        let silence_min = silences.min().unwrap_or(limits.keep_alive_timeout.0);
        let tls_ports = spec.floating_ips.iter().map(|ip| (ip.name.clone(), ip.tls_ports.clone())).collect();
        Self {
            by_id: upstreams.iter().enumerate().map(|(index, upstream)| (upstream.id, index)).collect(),
            unhealthy: (0..upstreams.len())
                .filter(|index| upstreams[*index].verdict == Verdict::Unhealthy)
                .collect(),
            routes,
            upstreams,
            index,
            limits,
            health: spec.health.clone(),
            silence_min,
            site_orders,
            default_order,
            tls_ports,
            certificates: CertificateSources::of(state),
            challenges: Challenges::of(state),
            ticket_secrets: state.ticket_keys.iter().rev().map(|key| key.secret.clone()).collect(),
        }
    }

    /// Returns a table without routes, for use before there is a specification.
    pub(crate) fn empty() -> Self {
        Self {
            routes: Vec::new(),
            upstreams: Vec::new(),
            index: BTreeMap::new(),
            by_id: BTreeMap::new(),
            unhealthy: Vec::new(),
            limits: ProxySpec::default(),
            health: HealthSpec::default(),
            silence_min: ProxySpec::default().keep_alive_timeout.0,
            site_orders: BTreeMap::new(),
            default_order: Vec::new(),
            tls_ports: BTreeMap::new(),
            certificates: CertificateSources::default(),
            challenges: Challenges::default(),
            ticket_secrets: Vec::new(),
        }
    }

    /// Whether ejection is enabled.
    pub(crate) const fn ejects(&self) -> bool {
        self.health.eject_after > 0
    }

    /// Returns the scheme of a port of a floating IP.
    pub(crate) fn scheme_at(&self, ip: &FloatingIpName, port: u16) -> Scheme {
        let is_tls = self.tls_ports.get(ip).is_some_and(|ports| ports.contains(&port));
        if is_tls { Scheme::Https } else { Scheme::Http }
    }

    /// Returns the index of the first route that matches a request.
    pub(crate) fn route(&self, facts: &MatchInput<'_>) -> Option<usize> {
        let (host, path) = (facts.host.name(), facts.uri.path());
        self.routes.iter().position(|route| {
            route.is_for(host, path, facts)
                && route.matches.as_ref().is_none_or(|wanted| facts.matches(wanted))
        })
    }

    /// The sites in the order in which their upstreams are preferred.
    pub(crate) fn site_order(&self, ip: Option<&FloatingIpName>) -> &[SiteName] {
        ip.and_then(|ip| self.site_orders.get(ip)).unwrap_or(&self.default_order)
    }

    /// The upstream of that name, if the route may use it.
    pub(crate) fn of_route(&self, route: &Route, name: &UpstreamName) -> Option<&Upstream> {
        let index = self.index.get(name)?;
        route.members.contains(index).then(|| &self.upstreams[*index])
    }

    /// The upstream with this id, if the route may use it.
    pub(crate) fn of_route_by_id(&self, route: &Route, id: u64) -> Option<&Upstream> {
        let index = self.by_id.get(&id)?;
        route.members.contains(index).then(|| &self.upstreams[*index])
    }

    /// Whether a room stays at the upstream even without tunnels.
    pub(crate) fn keeps_rooms(route: &Route, upstream: &Upstream) -> bool {
        upstream.verdict != Verdict::Unhealthy || route.is_all_bad()
    }

    /// Whether the tunnels to the upstream at this index must close: it is lost, and each of its routes has an alternative.
    pub(crate) fn gives_up(&self, index: usize) -> bool {
        let upstream = &self.upstreams[index];
        let mut routes = self.routes.iter().filter(|route| route.members.contains(&index));
        upstream.load.is_lost() && !routes.any(|route| Self::keeps_rooms(route, upstream))
    }

    /// Returns the groups of upstreams to try, best first: healthy ones site by site, then unknown ones, then
    /// draining ones.
    ///
    /// Unhealthy upstreams are used only if the route has no others. In that case this node or the probe is
    /// more likely at fault, and rejecting every request would not help.
    pub(crate) fn tiers<'a>(
        &'a self,
        route: &'a Route,
        ip: Option<&FloatingIpName>,
    ) -> impl Iterator<Item = &'a [usize]> {
        const ORDER: [Verdict; 4] =
            [Verdict::Healthy, Verdict::Unknown, Verdict::Draining, Verdict::Unhealthy];
        let verdicts =
            ORDER.into_iter().filter(|verdict| *verdict != Verdict::Unhealthy || route.is_all_bad());
        let sites = self.site_order(ip);
        verdicts.flat_map(move |verdict| {
            let by_site = route.by_verdict.get(&verdict);
            sites.iter().filter_map(move |site| by_site?.get(site).map(Vec::as_slice))
        })
    }
}

impl Route {
    fn build(
        spec: &RouteSpec,
        upstreams: &[Upstream],
        index: &BTreeMap<UpstreamName, usize>,
        sites: &[&SiteName],
    ) -> Self {
        let indices: Vec<usize> = if spec.upstreams.is_empty() {
            (0..upstreams.len()).collect()
        } else {
            spec.upstreams.iter().filter_map(|name| index.get(name).copied()).collect()
        };
        let mut weights = indices.iter().map(|index| upstreams[*index].weight);
        let first = weights.next();
        let is_uneven = weights.any(|weight| Some(weight) != first);
        let mut by_verdict: BTreeMap<Verdict, BTreeMap<SiteName, Vec<usize>>> = BTreeMap::new();
        let members = indices.iter().copied().collect();
        for index in indices {
            let by_site = by_verdict.entry(upstreams[index].verdict).or_default();
            by_site.entry(sites[index].clone()).or_default().push(index);
        }
        Self {
            name: spec.name.clone(),
            tally: Arc::new(RequestStats::new(0)), // replaced on publication
            hosts: spec.hosts.iter().map(|host| HostPattern::new(host)).collect(),
            path: PathPattern::new(&spec.path, spec.normalize_path),
            matches: (!spec.matches.is_any()).then(|| spec.matches.clone()),
            rewrites: crate::rewrite::of_route(spec),
            files: spec.files.as_ref().map(|files| Arc::new(FileServer::new(files))),
            hash_key: spec.hash_key.clone(),
            failure_rule: FailureRule::of(spec),
            body_bytes_max: spec.body_bytes_max,
            own_answer: DirectResponse::new(spec),
            request_edits: edits(&spec.request_headers),
            response_edits: edits(&spec.response_headers),
            compress: spec.compress.clone(),
            balance: spec.balance,
            is_uneven,
            rooms: RoomSelector::of(spec),
            sticky: spec.sticky,
            upgrades: spec.upgrades.clone(),
            connect_timeout: spec.connect_timeout.0,
            response_timeout: spec.response_timeout.0,
            body_idle_timeout: spec.body_idle_timeout.0,
            tunnel_idle_timeout: spec.tunnel_idle_timeout.0,
            members,
            by_verdict,
        }
    }

    fn is_for(&self, host: &str, path: &str, facts: &MatchInput<'_>) -> bool {
        let host_matches = self.hosts.is_empty() || self.hosts.iter().any(|pattern| pattern.matches(host));
        host_matches && self.path.matches(path, || facts.folded_path())
    }

    fn is_all_bad(&self) -> bool {
        self.by_verdict.keys().all(|verdict| *verdict == Verdict::Unhealthy)
    }
}

fn edits(spec: &HeaderEdits) -> Option<Edits> {
    (!spec.is_empty()).then(|| Edits::new(spec))
}

impl DirectResponse {
    fn new(spec: &RouteSpec) -> Option<Self> {
        let redirect = spec.redirect.clone().map(Self::Redirect);
        redirect.or_else(|| spec.respond.clone().map(Self::Respond))
    }
}

/// The current routing table, and the upstream state that outlives it.
pub(crate) struct SharedTable {
    pub(crate) table: Arc<ArcSwap<RoutingTable>>,
    pub(crate) loads: Mutex<BTreeMap<UpstreamName, Arc<UpstreamLoad>>>,
}
