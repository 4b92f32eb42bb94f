//! The replicated state. Every node holds the same value at the same revision.

pub mod application_site;
pub mod closure;
pub mod failover_stats;
pub mod failures;
pub mod long_lease;
pub mod move_result;
pub mod outage;
pub mod own_probes;
pub(crate) mod owner;
pub mod provider_call;
pub(crate) mod request_log;
pub mod shared_map;
pub mod ticket_keys;
pub mod trial;
pub(crate) mod upstream_index;
pub mod writer;

use crate::acme::AcmeState;
use crate::apply::old_rules::counted_bytes;
use crate::certificates::{CertificateSerial, Withdrawal};
use crate::disabled_rules::DisabledRule;
use crate::drill::{DrillRecord, RunningDrill};
use crate::format::Format;
use crate::ids::{
    ClusterName, Epoch, FloatingIpName, Generation, Incarnation, NodeId, NodeName, OperationId,
    ProviderCallId, Revision, RoomKey, RouteName, SessionToken, SiteName, UpstreamName,
};
use crate::operation::{Operation, Outcome, Reason};
use crate::redis::RedisState;
use crate::request::{RequestId, StateObject};
use crate::spec::{AnnounceMode, ClusterSpec, FloatingIpSpec, ResolvedAddresses, UpstreamSpec};
use crate::state::outage::OutageLog;
use crate::state::trial::Trial;
use crate::time::WallTime;
use crate::timing::LeaseBound;
use application_site::ApplicationMove;
use closure::Closure;
use failures::{FailedOwners, LostIncarnation, SUCCESS_AFTER};
use long_lease::LongLease;
use move_result::MoveResult;
use owner::Owner;
use provider_call::ProviderCall;
use shared_map::SharedMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use strum::IntoStaticStr;
use ticket_keys::TicketKey;
use upstream_index::UpstreamIndex;
use writer::Writer;

/// Number of finished operations that the state retains, unless [`HISTORY_PER_ADDRESS`] needs more.
pub const HISTORY_MAX: usize = 64;
/// Number of its newest finished operations that each floating IP retains.
pub const HISTORY_PER_ADDRESS: usize = 4;
/// Number of request ids that the state retains to recognise retries.
pub const REQUESTS_MAX: usize = 1_024;
/// Maximum number of pins in the embedded session store.
pub const EMBEDDED_PINS_MAX: usize = 10_000;
/// How far ahead a pause or the deadline of a drain may lie.
pub const AHEAD_MAX: Duration = Duration::from_hours(30 * 24);
/// Maximum number and total JSON size of earlier specifications. They are bounded because every
/// snapshot includes them. The newest one stays at any size, so that a rollback is always possible.
pub const EARLIER_SPECS_MAX: usize = 20;
/// See [`EARLIER_SPECS_MAX`].
pub const EARLIER_SPECS_BYTES_MAX: usize = 1_000_000;
/// Maximum number of evidence lines per verdict or decision.
pub const EVIDENCE_MAX: usize = 16;

/// The replicated state. A copy shares all large parts with the original.
#[derive(Debug, Clone, PartialEq)]
pub struct State {
    /// The log index of the last command that changed anything.
    pub revision: Revision,
    /// The encoding that the cluster uses.
    pub format: Format,
    /// How many forced recoveries there have been, plus one.
    pub generation: Generation,
    /// The cluster's time as of the last command. Only [`crate::Command::CorrectClock`] sets it
    /// back.
    ///
    /// Only the leader's own proposals advance it. Session commands carry the clock of any node, so
    /// they are recorded at the state's time. One wrong clock therefore cannot affect the whole
    /// cluster.
    pub wall: WallTime,
    /// Number of corrections of [`Self::wall`].
    pub clock_corrections: u64,
    /// The specification in force; none until the first one is applied. It has one upstream for
    /// each address of a dynamic upstream.
    pub spec: Option<Arc<ClusterSpec>>,
    /// The specification in force with its dynamic upstreams as written, if `spec` differs from it.
    pub written_spec: Option<Arc<ClusterSpec>>,
    /// The agreed addresses of dynamic upstreams.
    pub resolved: ResolvedAddresses,
    /// The revision at which the specification was applied.
    pub spec_revision: Revision,
    /// The most recently applied specification, while a floating IP that it changes may still be
    /// held. `spec` keeps the old settings of that address.
    pub pending_spec: Option<Arc<ClusterSpec>>,
    /// The revision at which a fence last let more of a pending specification come into force, or
    /// the addresses of a dynamic upstream changed.
    pub spec_settled: Revision,
    /// The longest lease that any specification has allowed. A leader that is elected, restarted or
    /// loaded from a snapshot after the lease was shortened must still wait out older grants. The
    /// value shrinks only by [`Command::ForgetLongerLeases`](crate::Command::ForgetLongerLeases).
    /// Read it through [`State::lease_bound`].
    pub longest_lease: LeaseBound,
    /// The addresses whose owners may serve without a quorum.
    pub long_leases: BTreeMap<FloatingIpName, LongLease>,
    /// The addresses of upstreams that have lost the node that encrypted their traffic. They get none.
    pub stranded: BTreeSet<String>,
    /// Each node's current incarnation.
    pub nodes: BTreeMap<NodeId, NodeIncarnation>,
    /// Ids of removed nodes, which must never be reused.
    pub retired_nodes: BTreeSet<NodeId>,
    /// The names of removed nodes, which the history of moves may still mention.
    pub retired_names: BTreeMap<NodeId, NodeName>,
    /// The last `public_addresses` that have left the specification, the oldest first. A DNS record
    /// may still have one, for example after a recovery, and must not count as foreign then.
    pub former_public_addresses: Vec<IpAddr>,
    /// The agreed health of each upstream.
    pub verdicts: SharedMap<UpstreamName, VerdictRecord>,
    /// The upstreams of the founding that have never been healthy.
    pub unstarted: BTreeSet<UpstreamName>,
    /// Upstreams that an operator is draining.
    pub drains: SharedMap<UpstreamName, Drain>,
    /// The chosen server of each route with `primary_only`.
    pub writers: SharedMap<RouteName, Writer>,
    /// The site whose upstreams get all HTTP clients; `None` without `policy.one_site`.
    pub application_site: Option<SiteName>,
    /// The last changes of the application site, the newest last.
    pub application_moves: VecDeque<ApplicationMove>,
    /// The owner and the running operation of each floating IP.
    pub floating_ips: SharedMap<FloatingIpName, FloatingIpState>,
    /// Changes of owner so far, of all floating IPs but spares: the epoch of [`State::session_token`].
    pub moves: Epoch,
    /// Whether automatic moves are paused, and until when.
    pub pause: Option<Pause>,
    /// When the automatic failovers of the breaker's window began.
    pub automatic_failovers: VecDeque<WallTime>,
    /// The newest incarnation of each node whose loss the breaker has counted.
    pub lost_incarnations: BTreeMap<NodeId, LostIncarnation>,
    /// Finished operations.
    pub history: VecDeque<Arc<Operation>>,
    /// The address that each upstream was last observed to announce.
    pub announced: SharedMap<UpstreamName, AnnouncedRecord>,
    /// Session placement of the `embedded` store.
    pub sessions: EmbeddedSessions,
    /// Outcomes of recent requests, oldest first.
    pub requests: Arc<VecDeque<(RequestId, Revision)>>,
    /// The revision at which each floating IP and upstream last changed. Read it through
    /// [`State::revision_of`].
    pub object_revisions: SharedMap<StateObject, Revision>,
    /// The drill that runs on this cluster.
    pub drill: Option<RunningDrill>,
    /// Finished drills.
    pub drills: VecDeque<DrillRecord>,
    /// The secrets behind TLS session tickets, the newest last.
    pub ticket_keys: VecDeque<TicketKey>,
    /// Earlier specifications, the newest last.
    pub earlier_specs: VecDeque<EarlierSpec>,
    /// The state of the managed Redis.
    pub redis: RedisState,
    /// Certificates that were withdrawn before they expired.
    pub withdrawn_certificates: BTreeMap<CertificateSerial, Withdrawal>,
    /// The state of automatic HTTPS.
    pub acme: AcmeState,
    /// The recent outages.
    pub outages: OutageLog,
    /// The running trial of a specification, or the last one.
    pub trial: Option<Trial>,
    /// What the running trial would restore, from format 18 on. See [`Self::trial_base`].
    pub spec_before_trial: Option<Arc<ClusterSpec>>,
    /// A cache for commands about upstreams.
    pub upstream_index: UpstreamIndex,
}

/// A specification that was in force.
#[derive(Debug, Clone, PartialEq)]
pub struct EarlierSpec {
    /// The revision at which it was applied.
    pub revision: Revision,
    /// Time at which it was replaced.
    pub until: WallTime,
    /// The caller that applied the replacement.
    pub replaced_by: String,
    pub spec: Arc<ClusterSpec>,
    /// The size of `spec` as JSON. Each change sums up the history's sizes on the threads that
    /// renew the leases, so they are computed only once.
    pub(crate) json_bytes: usize,
}

impl EarlierSpec {
    pub(crate) fn new(
        revision: Revision,
        until: WallTime,
        replaced_by: String,
        spec: Arc<ClusterSpec>,
    ) -> Self {
        Self {
            revision,
            until,
            replaced_by,
            json_bytes: counted_bytes(&spec),
            spec,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeIncarnation {
    pub incarnation: Incarnation,
    /// The newest format that the node reads.
    pub format_max: Format,
    /// The program's version, for display.
    pub version: String,
    /// Time at which the incarnation was recorded.
    pub since: WallTime,
}

/// The cluster's agreed health of an upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Verdict {
    /// Too few observers have reported. The upstream gets no new rooms while others are healthy.
    #[default]
    Unknown,
    /// A quorum of the reachable observers finds the upstream healthy.
    Healthy,
    /// A quorum of the reachable observers finds the upstream unhealthy.
    Unhealthy,
    /// Healthy, but an operator is draining it: live rooms stay, and new ones go elsewhere.
    Draining,
}

impl Verdict {
    /// Returns the name used in output and logs.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}

/// A verdict with its evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerdictRecord {
    /// The result of the probes (never `Draining`, which comes from [`State::drains`]).
    pub health: Verdict,
    /// Time of the last change.
    pub since: WallTime,
    /// One line for each observer.
    pub evidence: Vec<String>,
}

/// The drain of an upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drain {
    /// Start time.
    pub since: WallTime,
    /// The requester.
    pub by: String,
    /// Time by which the upstream should be empty, if the operator set one.
    pub deadline: Option<WallTime>,
}

/// Automatic moves are off until a point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pause {
    /// Time at which the pause expires. Every pause has one.
    pub until: WallTime,
    /// Start time.
    pub since: WallTime,
    /// The requester.
    pub by: String,
    pub reason: String,
}

/// One floating IP in the state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FloatingIpState {
    /// The highest epoch issued.
    pub epoch: Epoch,
    /// The holder of the newest token.
    pub owner: Option<Owner>,
    /// The move under way.
    pub operation: Option<Operation>,
    /// Number of provider calls so far.
    pub last_call: ProviderCallId,
    /// The provider call in progress.
    pub call: Option<ProviderCall>,
    /// The owners that failed since the address was last served.
    pub failed_owners: FailedOwners,
    /// The running closure of a second entrance, or the last one.
    pub closure: Option<Closure>,
    /// The result of the last move to each node.
    pub move_results: BTreeMap<NodeId, MoveResult>,
}

impl FloatingIpState {
    /// Whether a node may answer for the address: its newest token is not fenced.
    pub fn may_be_held(&self) -> bool {
        let is_fenced =
            |operation: &Operation| operation.fence.is_some() && operation.token.is_none();
        self.owner.is_some() && !self.operation.as_ref().is_some_and(is_fenced)
    }
}

/// The address that an upstream was last observed to announce to its clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnouncedRecord {
    pub address: IpAddr,
    /// The session token under which it was derived.
    pub token: SessionToken,
    /// Time since which the upstream has announced the address.
    pub since: WallTime,
    /// The node that read it back.
    pub by: NodeId,
}

/// The placement of a room on an upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pin {
    pub upstream: UpstreamName,
    /// The session token under which it was written.
    pub token: SessionToken,
    /// When it was written or last confirmed.
    pub touched: WallTime,
    /// The revision that placed the room; `None` if the format of that time did not record it.
    pub placed: Option<Revision>,
}

/// Session placement in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EmbeddedSessions {
    /// The highest session token seen in an accepted write.
    pub token: SessionToken,
    pub pins: SharedMap<RoomKey, Pin>,
}

impl Default for State {
    /// Returns the state before the first log entry. It has the oldest format, which every program
    /// reads. Generations count from 1. The time stays 0 until a proposal brings the leader's
    /// clock.
    fn default() -> Self {
        Self {
            revision: Revision(0),
            format: Format::FIRST,
            generation: Generation(1),
            wall: WallTime(0),
            clock_corrections: 0,
            spec: None,
            written_spec: None,
            resolved: BTreeMap::new(),
            spec_revision: Revision(0),
            pending_spec: None,
            spec_settled: Revision(0),
            longest_lease: LeaseBound::default(),
            long_leases: BTreeMap::new(),
            stranded: BTreeSet::new(),
            nodes: BTreeMap::new(),
            retired_nodes: BTreeSet::new(),
            retired_names: BTreeMap::new(),
            former_public_addresses: Vec::new(),
            unstarted: BTreeSet::new(),
            verdicts: SharedMap::new(),
            drains: SharedMap::new(),
            writers: SharedMap::new(),
            application_site: None,
            application_moves: VecDeque::new(),
            floating_ips: SharedMap::new(),
            moves: Epoch(0),
            pause: None,
            automatic_failovers: VecDeque::new(),
            lost_incarnations: BTreeMap::new(),
            history: VecDeque::new(),
            announced: SharedMap::new(),
            sessions: EmbeddedSessions::default(),
            requests: Arc::default(),
            object_revisions: SharedMap::new(),
            drill: None,
            drills: VecDeque::new(),
            ticket_keys: VecDeque::new(),
            earlier_specs: VecDeque::new(),
            redis: RedisState::default(),
            withdrawn_certificates: BTreeMap::new(),
            acme: AcmeState::default(),
            outages: OutageLog::default(),
            trial: None,
            spec_before_trial: None,
            upstream_index: UpstreamIndex::default(),
        }
    }
}

impl State {
    /// The name of the cluster, once it has a specification.
    pub fn cluster(&self) -> Option<&ClusterName> {
        self.spec.as_ref().map(|spec| &spec.cluster)
    }

    /// Returns the name of a node, also of a removed one. `node ID` stands for one that an older
    /// format removed.
    pub fn node_name(&self, node: NodeId) -> String {
        let member = self
            .spec
            .as_ref()
            .and_then(|spec| Some(&spec.node(node)?.name));
        member
            .or(self.retired_names.get(&node))
            .map_or_else(|| format!("node {node}"), ToString::to_string)
    }

    /// Returns the most recently applied specification, even if part of it is pending.
    pub fn wanted_spec(&self) -> Option<&Arc<ClusterSpec>> {
        self.pending_spec.as_ref().or(self.spec_as_written())
    }

    /// Returns the specification in force, with its dynamic upstreams as written.
    pub fn spec_as_written(&self) -> Option<&Arc<ClusterSpec>> {
        self.written_spec.as_ref().or(self.spec.as_ref())
    }

    /// Sets the specification in force, and expands its dynamic upstreams.
    pub(crate) fn set_spec(&mut self, written: Arc<ClusterSpec>) -> Arc<ClusterSpec> {
        let expanded = written.with_replicas(&self.resolved).map(Arc::new);
        self.written_spec = expanded.is_some().then(|| Arc::clone(&written));
        Arc::clone(self.spec.insert(expanded.unwrap_or(written)))
    }

    /// The revision at which the specification in force last changed.
    pub fn spec_changed(&self) -> Revision {
        self.spec_revision.max(self.spec_settled)
    }

    /// The longest lease that any leader may have granted, by this specification or an earlier one.
    pub fn lease_bound(&self) -> LeaseBound {
        self.spec.as_ref().map_or(self.longest_lease, |spec| {
            self.longest_lease.max_each(LeaseBound::of(&spec.timing()))
        })
    }

    /// The agreed verdict on an upstream, draining included.
    pub fn verdict(&self, upstream: &UpstreamName) -> Verdict {
        let health = self
            .verdicts
            .get(upstream)
            .map_or(Verdict::Unknown, |record| record.health);
        match health {
            Verdict::Healthy if self.drains.contains_key(upstream) => Verdict::Draining,
            other => other,
        }
    }

    /// Whether a room server has these media nodes, and all of them are unhealthy.
    pub fn lacks_media(&self, media_nodes: &[UpstreamName]) -> bool {
        let is_unhealthy = |name| self.verdict(name) == Verdict::Unhealthy;
        !media_nodes.is_empty() && media_nodes.iter().all(is_unhealthy)
    }

    /// Returns the present session token. It also grows with every forced recovery.
    pub fn session_token(&self) -> SessionToken {
        SessionToken {
            generation: self.generation,
            epoch: self.moves,
        }
    }

    pub fn owner(&self, ip: &FloatingIpName) -> Option<&Owner> {
        self.floating_ips.get(ip).and_then(|ip| ip.owner.as_ref())
    }

    /// Returns the address that the upstreams of a site should announce, given the agreed owners.
    /// Nodes derive the address from their own observations, and should converge on this one.
    /// `None` if it cannot be determined.
    pub fn expected_announcement(&self, site: &SiteName) -> Option<IpAddr> {
        let spec = self.spec.as_ref()?;
        let site = spec.site(site)?;
        let is_here = |ip: &&FloatingIpSpec| self.owner_site(&ip.name) == Some(&site.name);
        let mut owned = spec.first_entrances().filter(is_here);
        if site.announce == AnnounceMode::Floating
            && let Some(address) = owned.find_map(|ip| ip.address)
        {
            return Some(address);
        }
        site.announced_ip
    }

    /// Returns the address at which clients reach the owner. A name has none without an owner.
    pub fn owner_address(&self, ip: &FloatingIpSpec) -> Option<IpAddr> {
        ip.address.or_else(|| {
            let owner = self.spec.as_ref()?.node(self.owner(&ip.name)?.node)?;
            ip.main_address_at(owner)
        })
    }

    pub fn owner_site(&self, ip: &FloatingIpName) -> Option<&SiteName> {
        let owner = self.owner(ip)?;
        self.spec.as_ref()?.node(owner.node).map(|node| &node.site)
    }

    /// Returns the running closure of a second entrance.
    pub fn closure(&self, ip: &FloatingIpName) -> Option<&Closure> {
        self.floating_ips
            .get(ip)?
            .closure
            .as_ref()
            .filter(|closure| closure.ended.is_none())
    }

    /// Whether a second entrance refuses new connections, and keeps the open ones.
    pub fn is_entrance_draining(&self, ip: &FloatingIpName) -> bool {
        self.closure(ip)
            .is_some_and(|closure| closure.keeps_connections)
    }

    /// Returns the site that gets the new clients of an address: that of the first entrance's
    /// owner.
    pub fn active_site(&self, ip: &FloatingIpSpec) -> Option<&SiteName> {
        let first_entrance = ip.joins.as_ref().unwrap_or(&ip.name);
        let first_entrance = DisabledRule::EntrancesApart.hook(first_entrance, &ip.name);
        self.owner_site(first_entrance)
    }

    /// Returns the sites in order of preference for requests to this floating IP: the active site,
    /// then the specification's order. The order comes from the replicated state, so that a hash
    /// selects the same upstream on every node.
    pub fn site_preference(&self, ip: Option<&FloatingIpSpec>) -> Vec<SiteName> {
        let Some(spec) = &self.spec else {
            return Vec::new();
        };

        let owner_site = ip.and_then(|ip| self.active_site(ip));
        let rest = spec
            .sites
            .iter()
            .filter(|site| !site.witness)
            .map(|site| &site.name);
        owner_site
            .into_iter()
            .chain(rest.filter(|site| Some(*site) != owner_site))
            .cloned()
            .collect()
    }

    /// Whether an upstream is unhealthy in a route that uses only a primary. That is normal.
    pub fn is_not_primary(&self, upstream: &UpstreamName) -> bool {
        self.verdict(upstream) == Verdict::Unhealthy
            && self
                .spec
                .as_ref()
                .is_some_and(|spec| spec.may_be_replica(upstream))
    }

    /// Whether an upstream is unhealthy while the same server is the writer of another route. That
    /// is normal for a probe that admits only replicas.
    pub fn is_not_replica(&self, upstream: &UpstreamName) -> bool {
        let Some(spec) = &self.spec else {
            return false;
        };

        let address = |name| spec.upstream(name).map(|it| &it.address);
        let writers = self.writers.values().map(|writer| &writer.upstream);
        let mut fit = writers.filter(|writer| self.verdict(writer) != Verdict::Unhealthy);
        self.verdict(upstream) == Verdict::Unhealthy
            && fit.any(|writer| address(writer) == address(upstream))
    }

    /// Whether an upstream is unhealthy only because its server has the other role in a database.
    pub fn has_other_role(&self, upstream: &UpstreamName) -> bool {
        self.is_not_primary(upstream) || self.is_not_replica(upstream)
    }

    /// Whether an upstream passes as the primary of a route whose writer is another server.
    pub fn claims_primary(&self, upstream: &UpstreamName) -> bool {
        let routes = self.spec.iter().flat_map(|spec| spec.primary_routes());
        let mut writers = routes
            .filter(|route| route.upstreams.contains(upstream))
            .filter_map(|route| self.writer(&route.name));
        matches!(self.verdict(upstream), Verdict::Healthy | Verdict::Draining)
            && writers.any(|writer| writer != upstream)
    }

    /// Returns the chosen server of a route with `primary_only`.
    pub fn writer(&self, route: &RouteName) -> Option<&UpstreamName> {
        self.writers.get(route).map(|writer| &writer.upstream)
    }

    /// The upstreams of a site with a given verdict.
    pub fn upstreams_at<'a>(
        &'a self,
        site: &'a SiteName,
        verdict: Verdict,
    ) -> impl Iterator<Item = &'a UpstreamSpec> {
        let upstreams = self.spec.as_ref().map_or(&[][..], |spec| &spec.upstreams);
        upstreams.iter().filter(move |upstream| {
            upstream.site == *site && self.verdict(&upstream.name) == verdict
        })
    }

    /// The operation with this id, running or finished.
    pub fn operation(&self, id: OperationId) -> Option<&Operation> {
        let running = self
            .floating_ips
            .values()
            .filter_map(|ip| ip.operation.as_ref());
        running
            .chain(self.history.iter().map(Arc::as_ref))
            .find(|operation| operation.id == id)
    }

    /// Whether the breaker has counted the loss of this owner already, with another address that it
    /// held.
    pub fn is_counted(&self, owner: &Owner, reason: Reason, now: WallTime) -> bool {
        let lost = self.lost_incarnations.get(&owner.node);
        self.format.tracks_failed_owners()
            && lost.is_some_and(|lost| lost.covers(owner, reason.leaves_living_owner(), now))
    }

    /// The finished move that gave an owner its token, if the history still has it.
    pub fn move_to(&self, ip: &FloatingIpName, owner: &Owner) -> Option<&Operation> {
        self.history
            .iter()
            .rev()
            .map(Arc::as_ref)
            .find(|made| made.token == Some(owner.token) && made.ip == *ip)
    }

    /// Whether the owner was verified to serve the address, or has held it long enough to count as
    /// a success.
    pub fn has_served(&self, ip: &FloatingIpName, owner: &Owner, now: WallTime) -> bool {
        let outcome = self
            .move_to(ip, owner)
            .and_then(|made| made.ended)
            .map(|(_, outcome)| outcome);
        outcome == Some(Outcome::Verified) || now.since(owner.since) >= SUCCESS_AFTER
    }

    /// Returns the number of automatic failovers that began within `window` before `now`. The
    /// breaker uses this count.
    pub fn automatic_failovers_within(&self, window: Duration, now: WallTime) -> usize {
        self.automatic_failovers
            .iter()
            .filter(|at| now.since(**at) < window)
            .count()
    }
}
