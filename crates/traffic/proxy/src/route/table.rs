//! The routing table: all data that requests need, derived from the replicated state.

mod closed;
mod final_path;
mod sessions;
mod tcp_routes;
mod tiers;
mod update;

pub(crate) use sessions::Session;
pub(crate) use tcp_routes::TcpRoute;
pub(crate) use update::{TableStats, TableUpdate};

use super::basic_auth::BasicAuth;
use super::edits::Edits;
use super::match_input::MatchInput;
use super::rewrite_sources::Undo;
use super::route_patterns::{HostPattern, PathPattern};
use crate::accept::admission::LogThrottle;
use crate::accept::tls::{CertificateSources, Challenges};
use crate::balance::loss::LossDetector;
use crate::balance::outlier_detection::{OutlierDetector, SlowStart};
use crate::balance::room_name::RoomSelector;
use crate::exchange::streams::DEFAULT_TIMEOUT;
use crate::observe::request_stats::RequestStats;
use crate::respond::files::FileServer;
use http::StatusCode;
use sessions::SessionRules;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tiers::UpstreamSet;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use twinsite_connector::ConnectTarget;
use twinsite_model::spec::{
    Balance, Compression, ErrorPageSpec, HeaderEdits, HealthSpec, MatchSpec, ProxySpec,
    RedirectSpec, RespondSpec, RewriteSpec, RouteSpec, Scheme, StatusPattern, Sticky, Template,
};
use twinsite_model::{
    FloatingIpName, RouteName, SharedMap, SiteName, State, TicketSecret, UpstreamName, Verdict,
    WallTime, rendezvous,
};

/// Immutable once published. A copy shares all large parts.
#[derive(Debug, Clone)]
pub(crate) struct RoutingTable {
    /// The state that the table is derived from.
    state: Arc<State>,
    pub(crate) routes: Arc<[Route]>,
    pub(crate) tcp_routes: Arc<[TcpRoute]>,
    /// All tables of a proxy share this channel.
    pub(crate) session_rules: watch::Sender<SessionRules>,
    pub(crate) upstreams: Arc<[Upstream]>,
    index: Arc<BTreeMap<UpstreamName, usize>>,
    by_id: Arc<BTreeMap<u64, usize>>,
    /// The distinct sets of upstreams that routes use.
    sets: Vec<Arc<UpstreamSet>>,
    /// Indices of the unhealthy upstreams.
    pub(crate) unhealthy: SharedMap<usize, ()>,
    /// Whether the state may be too old for its application site. Requests to upstreams then wait.
    pub(crate) is_state_in_doubt: bool,
    pub(crate) limits: ProxySpec,
    pub(crate) health: HealthSpec,
    /// The shortest body idle timeout of any route.
    pub(crate) body_idle_timeout_min: Duration,
    /// The floating IPs that ask the client of an unused HTTP/2 connection to close it.
    pub(crate) short_keep_alive: Arc<[FloatingIpName]>,
    /// The site preference of each floating IP. Requests at a node's own addresses use that of the
    /// first floating IP.
    site_orders: Arc<BTreeMap<FloatingIpName, Vec<SiteName>>>,
    default_order: Vec<SiteName>,
    /// The TLS ports of each floating IP.
    tls_ports: Arc<BTreeMap<FloatingIpName, Vec<u16>>>,
    pub(crate) certificates: Arc<CertificateSources>,
    pub(crate) challenges: Arc<Challenges>,
    /// The secrets from which TLS ticket keys are derived, newest first.
    pub(crate) ticket_secrets: Vec<TicketSecret>,
}

/// One upstream, as the proxy sees it.
#[derive(Debug, Clone)]
pub(crate) struct Upstream {
    /// Position in [`RoutingTable::upstreams`].
    pub(crate) index: usize,
    pub(crate) name: UpstreamName,
    site: SiteName,
    /// Hash of the name, for cookies. It is the same on all nodes.
    pub(crate) id: u64,
    pub(crate) target: Arc<ConnectTarget>,
    pub(crate) weight: u32,
    /// How long an idle connection is reused.
    pub(crate) idle_max: Duration,
    /// Its `connections_max`, and the places within it. They outlive tables while that limit stays
    /// the same.
    pub(crate) slots: Option<(u32, Arc<Semaphore>)>,
    /// Whether it keeps its connections only while it is the primary.
    pub(crate) may_be_replica: bool,
    /// Whether it must have no clients, because the application runs at another site.
    pub(crate) is_standby: bool,
    media_nodes: Vec<UpstreamName>,
    /// The indices of the upstreams that have this one as a media node.
    media_users: Vec<usize>,
    /// The sets that contain it.
    sets: Vec<usize>,
    pub(crate) load: Arc<UpstreamLoad>,
    pub(crate) stats: Arc<RequestStats>,
}

impl Upstream {
    /// Returns the verdict that orders the tiers. A room server without media counts as draining.
    fn verdict(&self, state: &State) -> Verdict {
        match state.verdict(&self.name) {
            Verdict::Healthy if state.lacks_media(&self.media_nodes) => Verdict::Draining,
            verdict => verdict,
        }
    }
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
    /// Whether the deadline of the upstream's drain has passed.
    pub(crate) is_overdue: AtomicBool,
    /// The [`Upstream::is_standby`] of the newest table.
    pub(crate) is_standby: AtomicBool,
    /// Ejection state on this node.
    pub(crate) outlier_detector: OutlierDetector,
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
            is_overdue: AtomicBool::new(false),
            is_standby: AtomicBool::new(false),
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
    pub(crate) slot: Option<OwnedSemaphorePermit>,
    tunnel: bool,
}

impl UpstreamLoad {
    /// Applies the verdict from a new table. A recovered upstream begins its slow start.
    pub(crate) fn apply_verdict(&self, verdict: Verdict, slow_start: Duration) {
        let was_unhealthy = self
            .was_unhealthy
            .swap(verdict == Verdict::Unhealthy, Ordering::Relaxed);
        if was_unhealthy && verdict != Verdict::Unhealthy {
            self.slow_start_state.begin(slow_start);
            self.loss.review(None);
        }
    }

    /// Whether the upstream is unhealthy, and this node finds it gone or hung.
    pub(crate) fn is_lost(&self) -> bool {
        self.loss.is_lost()
    }

    /// Whether its clients should have left: by the deadline of a drain, or with the application.
    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue.load(Ordering::Relaxed) || self.is_standby()
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Relaxed)
    }

    /// Whether open sessions are no reason to stay at the upstream.
    pub(crate) fn is_lost_or_overdue(&self) -> bool {
        self.is_lost() || self.is_overdue()
    }

    /// Whether the running requests must end: the upstream is given up, and its host is silent or
    /// its drain is overdue.
    pub(crate) fn ends_requests(&self) -> bool {
        (self.loss.has_vanished() || self.is_overdue()) && *self.given_up.borrow()
    }

    pub(crate) fn set_given_up(&self, given_up: bool) {
        self.given_up
            .send_if_modified(|known| std::mem::replace(known, given_up) != given_up);
    }

    pub(crate) fn open(self: &Arc<Self>, tunnel: bool) -> UpstreamGuard {
        self.open.fetch_add(1, Ordering::Relaxed);
        if tunnel {
            self.tunnels.fetch_add(1, Ordering::Relaxed);
        }
        UpstreamGuard {
            load: Arc::clone(self),
            slot: None,
            tunnel,
        }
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

/// The upstreams of an HTTP or TCP route, and the way in which it chooses one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Selection {
    /// Its upstreams, as an index into the table's sets.
    set: usize,
    pub(crate) balance: Balance,
    /// Whether its upstreams have different weights.
    pub(crate) is_uneven: bool,
}

#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) name: RouteName,
    /// Hash of the name.
    pub(crate) id: u64,
    pub(crate) stats: Arc<RequestStats>,
    hosts: Vec<HostPattern>,
    path: PathPattern,
    /// Whether the route responds with an error or asks for a password. It then matches every
    /// spelling of its paths.
    is_closed: bool,
    /// Whether it is closed, and takes only some paths. Only then can another name of a path match
    /// it.
    closes_paths: bool,
    /// Whether any condition depends on the path. Dot segments could bypass such a route.
    reads_path: bool,
    /// The `path` of a closed route, for decoded paths, so that `/%61dmin` cannot bypass `/admin`.
    /// `None` if the route is not closed, or its pattern matches every spelling already.
    decoded_path: Option<PathPattern>,
    /// Conditions other than host and path, if there are any.
    matches: Option<MatchSpec>,
    /// All rewrites in order, including `strip_prefix` and `files.try_files`.
    pub(crate) rewrites: Vec<RewriteSpec>,
    /// The way to undo each of the `rewrites`.
    undos: Vec<Undo>,
    /// The index of a closed route whose pages an opaque rewrite of this route may reach.
    closing_at_risk: Option<usize>,
    pub(crate) files: Option<Arc<FileServer>>,
    pub(crate) basic_auth: Option<BasicAuth>,
    pub(crate) error_pages: Vec<ErrorPageSpec>,
    /// Limits the warnings about unusable pages.
    pub(crate) page_log: LogThrottle,
    /// The direct response, if the route has one.
    pub(crate) direct_response: Option<DirectResponse>,
    /// Header edits for requests and for responses.
    pub(crate) request_edits: Option<Edits>,
    pub(crate) response_edits: Option<Edits>,
    pub(crate) compress: Vec<Compression>,
    pub(crate) selection: Selection,
    /// The value that `ip_hash` hashes instead of the client's address.
    pub(crate) hash_key: Option<Template>,
    pub(crate) failure_rule: Option<FailureRule>,
    /// The body limit, if it differs from that of the proxy.
    pub(crate) body_bytes_max: Option<u64>,
    /// Finds the name of the room in a request's path or query.
    pub(crate) rooms: RoomSelector,
    /// The way in which a client without a room stays with one upstream.
    pub(crate) sticky: Option<Sticky>,
    /// The protocols besides WebSocket to which a request may upgrade.
    pub(crate) upgrades: Vec<String>,
    pub(crate) connect_timeout: Duration,
    pub(crate) response_timeout: Duration,
    /// The wait after which a request without a response head counts as a failure, although it
    /// continues.
    pub(crate) overdue_after: Duration,
    pub(crate) body_idle_timeout: Duration,
    pub(crate) tunnel_idle_timeout: Duration,
}

/// A response that a route produces without an upstream.
#[derive(Debug)]
pub(crate) enum DirectResponse {
    Redirect(RedirectSpec),
    Respond(RespondSpec),
}

impl RoutingTable {
    /// Returns a table without routes, for use before there is a specification.
    pub(crate) fn empty() -> Self {
        Self {
            state: Arc::default(),
            routes: Arc::default(),
            tcp_routes: Arc::default(),
            session_rules: watch::Sender::default(),
            upstreams: Arc::default(),
            index: Arc::default(),
            by_id: Arc::default(),
            sets: Vec::new(),
            unhealthy: SharedMap::new(),
            is_state_in_doubt: false,
            limits: ProxySpec::default(),
            health: HealthSpec::default(),
            body_idle_timeout_min: ProxySpec::default().keep_alive_timeout.0,
            short_keep_alive: Arc::default(),
            site_orders: Arc::default(),
            default_order: Vec::new(),
            tls_ports: Arc::default(),
            certificates: Arc::default(),
            challenges: Arc::default(),
            ticket_secrets: Vec::new(),
        }
    }

    /// Whether requests must wait, because the application may have moved.
    pub(crate) fn awaits_application_site(&self) -> bool {
        self.is_state_in_doubt && self.state.application_site.is_some()
    }

    /// Whether ejection is enabled.
    pub(crate) const fn ejects(&self) -> bool {
        self.health.eject_after > 0
    }

    pub(crate) fn scheme_at(&self, ip: &FloatingIpName, port: u16) -> Scheme {
        let is_tls = self
            .tls_ports
            .get(ip)
            .is_some_and(|ports| ports.contains(&port));
        if is_tls { Scheme::Https } else { Scheme::Http }
    }

    /// Returns the index of the first route that matches a request.
    pub(crate) fn route(&self, input: &MatchInput<'_>) -> Option<usize> {
        let host = input.host.name();
        let path = input.uri.path();
        let matching = self
            .routes
            .iter()
            .position(|route| route.is_for(host, path, input, input))?;

        let route_index = self.first_closed_or(matching, input);
        match self.closed_at_final_path(route_index, input) {
            Some(closed) => Some(self.first_closed_or(closed, input)),
            None => Some(route_index),
        }
    }

    /// Another reading of the path may belong to an earlier closed route. The search repeats,
    /// because a password for one route opens no earlier route.
    fn first_closed_or(&self, mut route_index: usize, input: &MatchInput<'_>) -> usize {
        while let Some(closed) = self.closed_before(route_index, input) {
            route_index = closed;
        }
        route_index
    }

    /// The sites in the order in which their upstreams are preferred.
    pub(crate) fn site_order(&self, ip: Option<&FloatingIpName>) -> &[SiteName] {
        ip.and_then(|ip| self.site_orders.get(ip))
            .unwrap_or(&self.default_order)
    }

    pub(crate) fn upstream(&self, name: &UpstreamName) -> Option<&Upstream> {
        Some(&self.upstreams[*self.index.get(name)?])
    }

    /// The upstream of that name, if the route may use it.
    pub(crate) fn of_route(&self, route: &Route, name: &UpstreamName) -> Option<&Upstream> {
        self.upstream(name)
            .filter(|upstream| self.sets[route.selection.set].contains(upstream.index))
    }

    /// The upstream with this id, if the route may use it.
    pub(crate) fn of_route_by_id(&self, route: &Route, id: u64) -> Option<&Upstream> {
        self.selected(&route.selection, id)
    }

    /// The upstream with this id, if it belongs to the selection.
    pub(crate) fn selected(&self, selection: &Selection, id: u64) -> Option<&Upstream> {
        let index = *self.by_id.get(&id)?;
        self.sets[selection.set]
            .contains(index)
            .then(|| &self.upstreams[index])
    }

    /// All upstreams of a selection.
    pub(crate) fn members(&self, selection: &Selection) -> impl Iterator<Item = &Upstream> {
        self.sets[selection.set]
            .members()
            .map(|index| &self.upstreams[index])
    }

    /// Returns the draining upstreams whose deadline has passed.
    pub(crate) fn overdue_drains(&self, now: WallTime) -> impl Iterator<Item = &UpstreamName> {
        let drains = self.state.drains.iter();
        let overdue = drains.filter(move |(_, drain)| drain.deadline.is_some_and(|at| at <= now));
        overdue.map(|(name, _)| name)
    }

    /// Whether a room stays at the upstream even without tunnels.
    pub(crate) fn keeps_rooms(&self, route: &Route, upstream: &Upstream) -> bool {
        self.set_keeps_rooms(route.selection.set, upstream)
    }

    /// Whether the upstream lacks a working media node, while another one of the route is healthy.
    pub(crate) fn is_worse_for_calls(&self, route: &Route, upstream: &Upstream) -> bool {
        self.state.lacks_media(&upstream.media_nodes)
            && self.sets[route.selection.set].has_healthy_member()
    }

    fn set_keeps_rooms(&self, set: usize, upstream: &Upstream) -> bool {
        let set = &self.sets[set];
        if self.unhealthy.contains_key(&upstream.index) {
            set.is_all_bad()
        } else {
            !(upstream.load.is_overdue() && set.has_healthy_member())
        }
    }

    /// Whether the tunnels to an upstream must close: it is lost or its drain is overdue, and each
    /// of its routes has an alternative. For a lost server of a route with `primary_only`, the
    /// node's orders decide.
    pub(crate) fn gives_up(&self, upstream: &Upstream) -> bool {
        let is_lost = upstream.load.is_lost() && !upstream.may_be_replica;
        (is_lost || upstream.load.is_overdue())
            && !upstream
                .sets
                .iter()
                .any(|set| self.set_keeps_rooms(*set, upstream))
    }

    /// Returns the groups of upstreams to try, best first: healthy ones site by site, then unknown
    /// ones, then draining ones.
    ///
    /// Unhealthy upstreams are used only if the route has no others. In that case this node or the
    /// probe is more likely at fault, and rejecting every request would not help.
    pub(crate) fn tiers<'a>(
        &'a self,
        selection: &'a Selection,
        ip: Option<&FloatingIpName>,
    ) -> impl Iterator<Item = &'a [usize]> {
        const ORDER: [Verdict; 4] = [
            Verdict::Healthy,
            Verdict::Unknown,
            Verdict::Draining,
            Verdict::Unhealthy,
        ];

        let set = &*self.sets[selection.set];
        let sites = self.site_order(ip);
        ORDER
            .into_iter()
            .filter(|verdict| *verdict != Verdict::Unhealthy || set.is_all_bad())
            .flat_map(move |verdict| set.with_verdict(verdict, sites))
    }
}

impl Route {
    /// Prepares a route's patterns, edits and limits once, so that no request has to.
    fn new(spec: &RouteSpec, selection: Selection, stats: Arc<RequestStats>) -> Self {
        let path = PathPattern::new(&spec.path, spec.normalize_path);
        let is_closed = spec.is_closed();
        let restricts_path = spec.path != "/*";
        let rewrites = super::rewrite::of_route(spec);
        Self {
            name: spec.name.clone(),
            // A hash of the name identifies the route across tables, whereas its index may change.
            // With an empty key, `score` is a plain hash.
            id: rendezvous::score(spec.name.as_str(), &[]),
            stats,
            hosts: spec
                .hosts
                .iter()
                .map(|host| HostPattern::new(host))
                .collect(),
            decoded_path: if is_closed { path.decoded() } else { None },
            path,
            is_closed,
            closes_paths: spec.closes_paths(),
            reads_path: restricts_path || reads_path(&spec.matches),
            matches: (!spec.matches.is_any()).then(|| spec.matches.clone()),
            undos: Undo::of_all(&rewrites),
            rewrites,
            closing_at_risk: None,
            files: spec
                .files
                .as_ref()
                .map(|files| Arc::new(FileServer::new(files))),
            basic_auth: spec.basic_auth.as_ref().map(BasicAuth::new),
            error_pages: spec.error_pages.clone(),
            page_log: LogThrottle::new(),
            hash_key: spec.hash_key.clone(),
            failure_rule: FailureRule::of(spec),
            body_bytes_max: spec.body_bytes_max,
            direct_response: DirectResponse::new(spec),
            request_edits: edits(&spec.request_headers),
            response_edits: edits(&spec.response_headers),
            compress: spec.compress.clone(),
            selection,
            rooms: RoomSelector::of(spec),
            sticky: spec.sticky,
            upgrades: spec.upgrades.clone(),
            connect_timeout: spec.connect_timeout.0,
            response_timeout: spec.response_timeout.0,
            overdue_after: overdue_after(
                spec.eject_latency.map(|limit| limit.0),
                spec.response_timeout.0,
            ),
            body_idle_timeout: spec.body_idle_timeout.0,
            tunnel_idle_timeout: spec.tunnel_idle_timeout.0,
        }
    }

    fn has_host(&self, host: &str) -> bool {
        self.hosts.is_empty() || self.hosts.iter().any(|pattern| pattern.matches(host))
    }

    /// Whether the route takes a request under the name `alias`, whose path is `path`.
    fn is_for(
        &self,
        host: &str,
        path: &str,
        input: &MatchInput<'_>,
        alias: &MatchInput<'_>,
    ) -> bool {
        let folded = |glob: &_| alias.path_matches(glob);
        let matches_decoded = |pattern: &PathPattern| {
            path.starts_with('/') && pattern.matches(alias.normal_path(), folded)
        };
        self.has_host(host)
            && (self.path.matches(path, folded)
                || self.decoded_path.as_ref().is_some_and(matches_decoded))
            && self
                .matches
                .as_ref()
                .is_none_or(|wanted| input.matches_as(alias, wanted))
    }
}

fn reads_path(table: &MatchSpec) -> bool {
    !table.paths.is_empty()
        || table.path_regex.is_some()
        || table.file.is_some()
        || !table.after_rewrite.is_empty()
        || table.all.iter().chain(&table.not).any(reads_path)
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

/// Wait after which a request without a response head counts as unanswered, although its client
/// stays.
const UNANSWERED_AFTER: Duration = Duration::from_secs(10);

/// Stretches a wait for a route with a long `response_timeout`, because its operator expects slow
/// responses.
pub(crate) fn stretched(wait: Duration, response_timeout: Duration) -> Duration {
    wait.mul_f64(response_timeout.div_duration_f64(DEFAULT_TIMEOUT).max(1.0))
}

/// Returns the wait after which a route's request is overdue.
pub(crate) fn overdue_after(
    eject_latency: Option<Duration>,
    response_timeout: Duration,
) -> Duration {
    eject_latency.unwrap_or_else(|| stretched(UNANSWERED_AFTER, response_timeout))
}

/// The responses that count as failures of their upstream.
#[derive(Debug)]
pub(crate) struct FailureRule {
    statuses: Vec<StatusPattern>,
    pub(crate) latency: Option<Duration>,
}

impl FailureRule {
    pub(crate) fn of(spec: &RouteSpec) -> Option<Self> {
        let statuses = spec.eject_status.clone();
        let latency = spec.eject_latency.map(|latency| latency.0);
        (!statuses.is_empty() || latency.is_some()).then_some(Self { statuses, latency })
    }

    pub(crate) fn matches(&self, status: StatusCode, waited: Duration) -> bool {
        self.statuses
            .iter()
            .any(|pattern| pattern.matches(status.as_u16()))
            || self.latency.is_some_and(|max| waited > max)
    }
}
