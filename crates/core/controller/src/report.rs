//! A node's report to the leader. It carries observations, never conclusions.

mod faults;
mod parts;
mod paths;
mod redis;
pub(crate) mod redis_faults;
mod routes;

pub use faults::{FaultKind, NodeFaults};
pub use parts::{ChainView, MediaReply, PARTS_INTERVAL, PartsView, REPORT_PARTS_MAX, WayView};
pub use paths::{ObserverView, PathFault, PathQuality, PathView};
pub use redis::{
    BarrierView, DeputyWord, EndpointView, REDIS_BUSY_MAX, REDIS_SILENCE_MAX, RedisAccess,
    RedisAccessFailure, RedisCondition, RedisMemory, RedisProgress, RedisRole, RedisServerView,
    RedisView,
};
pub use redis_faults::redis_impairments;
pub use routes::{FailedProbes, ProbeReply, REPORT_ROUTES_MAX, RouteView, RouteViews};

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::{
    CertificateSerial, FloatingIpName, Format, HardwareAddress, Incarnation, NodeId,
    ProviderCallId, ProviderCallOutcome, RequestLog, Revision, RoomKey, SessionToken, SiteName,
    Timing, Token, UpstreamName, WallTime,
};

/// Maximum length of a detail line that is kept from a report, in characters.
pub const DETAIL_LENGTH_MAX: usize = 160;
/// Length of [`FloatingIpView::unable`] that is kept from a report, in characters.
pub const UNABLE_LENGTH_MAX: usize = 400;
/// Maximum number of rooms in use per report. A node with more rotates through them.
pub const REPORT_ROOMS_MAX: usize = 2_048;

/// Returns the interval between periodic reports. A node also reports immediately when its held
/// addresses, drains, external probes or announcements change, because failovers wait for those.
pub fn report_interval(timing: &Timing) -> Duration {
    (timing.lease / 5).clamp(Duration::from_millis(20), Duration::from_secs(1))
}

/// Returns the interval between pings, which is also their timeout.
pub fn ping_interval(timing: &Timing) -> Duration {
    (timing.lease / 2).clamp(Duration::from_millis(100), Duration::from_secs(1))
}

/// Returns the time for which a report stays fresh. It is shorter than a lease, so that nodes which
/// failed together with an owner are no longer candidates when its silence is detected.
pub fn report_freshness(timing: &Timing) -> Duration {
    timing.lease / 4 * 3
}

/// A node's observations, sent to the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeReport {
    pub node: NodeId,
    /// The node's current incarnation.
    pub incarnation: Incarnation,
    /// Sequence number within this incarnation. The leader ignores a report older than the latest
    /// one.
    pub seq: u64,
    /// The newest format that the node can read.
    pub format_max: Format,
    /// The time until which the host asks the leader to keep the format, so that the previous
    /// version can return.
    pub format_held_until: Option<WallTime>,
    /// The program's version, for display.
    pub version: String,
    /// Revision of the node's state, which shows whether it has caught up.
    pub applied: Revision,
    /// A revision at which the host had connections of `primary_only` routes only at their writers.
    pub writers_followed: Revision,
    /// Reason why the node cannot take an address now, such as a missing certificate or upstream
    /// pool; `None` if it can.
    pub not_ready: Option<String>,
    /// Why the node can serve no client at a TLS port; `None` if it can.
    pub certificate_fault: Option<CertificateFault>,
    /// Whether the node is shutting down or being drained by an operator, and must get no address.
    pub draining: bool,
    /// Whether the node reaches the session store.
    pub store: StoreView,
    /// The other nodes that this node reaches, according to its own probes or the traffic between
    /// them.
    pub peers_heard: BTreeSet<NodeId>,
    /// The recent round trips to the voters, as far as several pings confirm them. The entry for
    /// the node itself is the time of a commit to its log.
    pub round_trips: BTreeMap<NodeId, RoundTrip>,
    /// Further results for the links to the voters.
    pub links: BTreeMap<NodeId, LinkView>,
    /// All of the node's health votes; `None` leaves them unchanged. A real node sends only
    /// `vote_changes`.
    pub upstreams: Option<Vec<UpstreamView>>,
    /// The node's health votes that the leader has not acknowledged, and some repeated ones.
    pub vote_changes: Box<VoteChanges>,
    /// Observations of floating IPs. Addresses without observations are omitted.
    pub floating_ips: BTreeMap<FloatingIpName, FloatingIpView>,
    /// Announcements read back from the meeting instances of the node's site.
    pub announced: Vec<AnnouncedView>,
    /// Instances of its site that announce no address: with their invalid text, or `None` if they
    /// do not report one.
    pub unannounced: BTreeMap<UpstreamName, Option<String>>,
    /// Whether an upstream of its own site accepts connections, healthy or not.
    pub site_reachable: bool,
    /// Rooms of the embedded store that are in use on the node and must not expire.
    pub rooms_in_use: Vec<RoomKey>,
    pub load: LoadView,
    /// Observations of the managed Redis.
    pub redis: RedisView,
    /// The certificate that the node uses; `None` if it is not reported.
    pub certificate: Option<CertificateView>,
    /// Recent requests of all nodes to providers, as far as this node knows them.
    pub provider_requests: Box<RequestLog>,
    /// The routes about which the node knows more than its votes tell.
    pub routes: Box<RouteViews>,
    pub faults: NodeFaults,
    /// The node's running or recent time without a quorum.
    pub quorum_gap: Option<QuorumGap>,
    /// The site to which the node has moved the application without a quorum.
    pub application_site: Option<SiteName>,
    /// `None` until the node has run these tests.
    pub parts: Option<Arc<PartsView>>,
}

/// The result of a node's recent pings to a voter. A better result sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoundTrip {
    /// The median time until the response.
    Takes(Duration),
    /// The pings time out.
    Unanswered,
}

/// A node's view of its link to a voter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkView {
    /// Time since the node sent the last ping that got a response.
    pub answered_age: Option<Duration>,
    /// Whether pings are lost again and again.
    pub is_unsteady: bool,
    /// Whether only small packets pass.
    pub loses_large_packets: bool,
    /// Whether the pings to the voter time out, while those from it arrive.
    pub is_closed: bool,
    /// Whether the voter answers the pings, while its own no longer arrive.
    pub lacks_calls: bool,
}

/// A time in which a node knew of no quorum and served no address. It includes a time in which the
/// node was off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuorumGap {
    /// Time since its start.
    pub began: Duration,
    /// Time since its end; zero while it lasts.
    pub ended: Duration,
}

/// A node's health vote for one upstream, with rise and fall applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamView {
    pub upstream: UpstreamName,
    pub healthy: bool,
    /// Result of the last probe, in one line.
    pub detail: String,
    /// Time since that probe.
    pub age: Duration,
    /// How the probes fail, unless the upstream is healthy.
    pub failed: FailedProbes,
}

/// A part of a node's health votes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VoteChanges {
    /// Votes that replace the node's earlier ones.
    pub votes: Vec<UpstreamView>,
    /// Upstreams on which the node no longer votes.
    pub withdrawn: Vec<UpstreamName>,
}

/// Whether a node reaches the session store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum StoreView {
    /// The embedded store is used, so there is no external one to reach.
    #[default]
    Embedded,
    /// The store responds.
    Reachable,
    /// The store does not respond.
    Unreachable {
        /// The error, in one line.
        detail: String,
    },
}

/// A node's observations of one floating IP.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FloatingIpView {
    /// The token under which this node serves the address, as read back from the kernel or
    /// provider.
    pub held: Option<Token>,
    /// The token for which the drain has completed, with no traffic left in flight.
    pub drained: Option<Token>,
    /// The newest routing that the node knows, if it has credentials for the address.
    pub routing: Option<RoutingView>,
    /// This incarnation's last finished provider call and its outcome.
    pub call: Option<(ProviderCallId, ProviderCallOutcome)>,
    /// Whether the node could move the address at its provider; `None` if it has no credentials.
    pub provider: Option<ProviderView>,
    /// Time of the last change of a secret file for the provider.
    pub credentials_at: Option<WallTime>,
    /// Result of probing the address like an external client.
    pub outside: Option<OutsideView>,
    /// A host outside the cluster that also answers for the address, as detected by the owner.
    pub foreign_host: Option<HardwareAddress>,
    /// Time since this node last accepted a client at each port of the address. Cluster nodes do
    /// not count as clients.
    pub last_clients: BTreeMap<u16, Duration>,
    /// The same, for the clients that are not on this host's own networks.
    pub last_routed_clients: BTreeMap<u16, Duration>,
    /// Time since such a client last acknowledged data on an open connection, at each port.
    pub last_traffic: BTreeMap<u16, Duration>,
    /// This node's path to the clients of the address, if it is a candidate.
    pub path: PathView,
    /// Further tests of that path.
    pub way: WayView,
    /// Further results of this node's probes from outside.
    pub observer: ObserverView,
    /// Instances that media sent to this address reaches, if media forwarding is on and this node
    /// has probed it from outside.
    pub media: Option<MediaView>,
    /// Why this node could not serve this address now: one line with the remedy. `None`: it could,
    /// or does not know. It is found by inspecting certificates, ports and interface, without an
    /// attempt to hold the address.
    pub unable: Option<String>,
}

/// Maximum number of instances with lost media per report.
pub const REPORT_MEDIA_MAX: usize = 16;

/// Whether media reaches instances through an address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MediaView {
    /// Number of instances reached.
    pub reached: u32,
    /// Up to [`REPORT_MEDIA_MAX`] instances that were not reached, each with a line about the
    /// failure.
    pub lost: BTreeMap<UpstreamName, String>,
}

/// Whether a node can use the provider of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProviderView {
    /// The node expects to be able to move the address.
    Able,
    /// The node could not move the address, or soon will not be able to.
    Unable {
        /// The reason and the remedy, in one line.
        why: String,
    },
}

/// The provider's routing of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutingView {
    /// Node that the provider routes the address to; `None` if the target is not in the cluster.
    pub to: Option<NodeId>,
    /// Whether the provider is still processing an earlier request.
    pub busy: bool,
    /// The latest provider call that the node knew to have ended before its query.
    pub after: ProviderCallId,
    /// The node that queried the provider.
    pub by: NodeId,
    /// Time since the query.
    pub age: Duration,
    /// Age up to which announcements may follow this view. The next query is due long before.
    pub lifetime: Duration,
    /// For a name: the longest TTL of its records.
    pub ttl: Duration,
}

impl RoutingView {
    /// Returns the view as it is some time later.
    #[must_use]
    pub fn older_by(&self, time: Duration) -> Self {
        Self {
            age: self.age.saturating_add(time),
            ..*self
        }
    }

    /// Whether the view is within its lifetime.
    pub fn is_current(&self) -> bool {
        self.age < self.lifetime
    }

    /// Returns a key by which a newer view is greater.
    pub fn rank(&self) -> (ProviderCallId, Reverse<Duration>) {
        (self.after, Reverse(self.age))
    }
}

/// The leader's summary of all reports about providers. Every node receives it in response to its
/// own report.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProviderDigest {
    /// The node to which each address is routed. Unsettled and expired routings are omitted.
    pub routes: BTreeMap<FloatingIpName, NodeId>,
    /// The newest view of each address.
    pub views: BTreeMap<FloatingIpName, RoutingView>,
    /// Recent requests of all nodes.
    pub requests: RequestLog,
}

/// The leader's conclusions that other nodes act on. Every node receives them in response to its
/// own report.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HealthDigest {
    /// The addresses that their owners should announce again, because observers fail.
    pub unreached: BTreeSet<FloatingIpName>,
    /// The number of raised alarms of each name. The next leader begins with them.
    pub alarms: BTreeMap<&'static str, u32>,
}

/// Result of an external probe of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutsideView {
    /// A node responded and identified itself.
    Answered { node: NodeId, token: Token },
    /// There was no valid response.
    Silent {
        /// The silent port, if the observer names one.
        port: Option<u16>,
        /// The error, in one line.
        detail: String,
    },
}

impl OutsideView {
    /// Returns the token in the response.
    pub fn token(&self) -> Option<Token> {
        match self {
            Self::Answered { token, .. } => Some(*token),
            Self::Silent { .. } => None,
        }
    }
}

/// The announcement read back from one meeting instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnouncedView {
    /// The instance.
    pub upstream: UpstreamName,
    /// The media address that the instance gives to its clients.
    pub address: IpAddr,
    /// The session token under which that was derived.
    pub token: SessionToken,
}

/// A node's load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LoadView {
    /// Rooms with participants through this node.
    pub rooms: u32,
    /// Open tunnels: `WebSocket` connections, and those of TCP routes.
    pub tunnels: u32,
    /// Running requests at floating IPs, such as event streams and downloads.
    pub streams: u32,
    /// The tunnels whose forwarded media would not follow a move.
    pub stranded_tunnels: u32,
    /// Connections that this host carries from before a move or a reload.
    pub carried: u32,
    /// Whether the node can keep its connections through a planned move, and relay those of others.
    pub relays: bool,
    /// Whether another program uses the addresses on this host.
    pub has_program: bool,
    /// Whether the node has nearly reached its limit of connections, so that it may reject probes.
    pub is_full: bool,
    /// Whether the host carries so much traffic or work that probes may be lost or late.
    pub is_busy: bool,
}

/// Why none of a node's certificates for clients is usable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateFault {
    Expired,
    /// A certificate is missing, unreadable, or not valid yet.
    Unusable,
}

impl NodeReport {
    /// Returns the fault of the disk, if the node is stopping with one.
    pub fn fatal_fault(&self) -> Option<&str> {
        let fault = self.faults.get(&FaultKind::Disk)?;
        self.draining.then_some(fault.as_str())
    }

    /// Creates a report with only the sender's identity, for the node to fill in.
    pub fn empty(node: NodeId, incarnation: Incarnation, seq: u64) -> Self {
        Self {
            node,
            incarnation,
            seq,
            format_max: Format::NEWEST,
            format_held_until: None,
            version: String::new(),
            applied: Revision(0),
            writers_followed: Revision(0),
            not_ready: None,
            certificate_fault: None,
            draining: false,
            store: StoreView::Embedded,
            peers_heard: BTreeSet::new(),
            round_trips: BTreeMap::new(),
            links: BTreeMap::new(),
            upstreams: None,
            vote_changes: Box::default(),
            floating_ips: BTreeMap::new(),
            announced: Vec::new(),
            unannounced: BTreeMap::new(),
            site_reachable: false,
            rooms_in_use: Vec::new(),
            load: LoadView::default(),
            redis: RedisView::default(),
            certificate: None,
            provider_requests: Box::default(),
            routes: Box::default(),
            faults: NodeFaults::new(),
            quorum_gap: None,
            application_site: None,
            parts: None,
        }
    }
}

/// The certificate that a node uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateView {
    /// Its serial number.
    pub serial: CertificateSerial,
    /// End of its validity.
    pub ends: WallTime,
    /// End of the validity of the authority's own certificate, as this node has it.
    pub authority_ends: WallTime,
}
