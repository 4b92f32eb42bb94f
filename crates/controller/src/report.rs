//! What a node tells the leader: its observations, never its conclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use twinsite_model::{
    CertificateSerial, ErrandEnd, ErrandId, FloatingIpName, Format, HardwareAddress, Incarnation, NodeId,
    RedisLife, Revision, RoomKey, Timing, Token, UpstreamName, WallTime,
};

/// The longest line of detail that is kept from a report, in characters.
pub const DETAIL_LENGTH_MAX: usize = 160;
/// Length of [`FloatingIpView::unable`] that is kept from a report, in characters.
pub const UNABLE_LENGTH_MAX: usize = 400;
/// Rooms in use that one report names at most; a node with more names them in turn.
pub const REPORT_ROOMS_MAX: usize = 2_048;

/// How often a node reports, when nothing changes. A node reports at once when what it holds, has drained, saw from
/// outside or announces changes: failovers wait for that.
pub fn report_interval(timing: &Timing) -> Duration {
    (timing.lease / 5).clamp(Duration::from_millis(20), Duration::from_secs(1))
}

/// How long a report counts. Shorter than a lease, so that when an owner's silence is noticed, its neighbours that
/// died with it are no candidates any more.
pub fn report_freshness(timing: &Timing) -> Duration {
    timing.lease / 4 * 3
}

/// What a node observes, sent to the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeReport {
    /// Who reports.
    pub node: NodeId,
    /// Its present life.
    pub incarnation: Incarnation,
    /// Grows with every report of this life; an older one than the newest seen is ignored.
    pub seq: u64,
    /// The newest format that it reads.
    pub format_max: Format,
    /// The program's version, for people.
    pub version: String,
    /// The revision of its state: shows whether it is caught up.
    pub applied: Revision,
    /// Why it cannot take an address now (certificate missing, no upstream pool yet ...); `None` when it can.
    pub not_ready: Option<String>,
    /// It is being shut down or emptied by a person, and wants no address.
    pub draining: bool,
    /// Whether it reaches the session store.
    pub store: StoreView,
    /// The other nodes that it hears, by its own probes or by the traffic between them.
    pub peers_heard: BTreeSet<NodeId>,
    /// Its settled opinion (rise and fall applied) of every upstream that it has one of. `None`: as in its last
    /// report that had a list. A full list goes at least with every tenth report and with the first to each leader.
    pub upstreams: Option<Vec<UpstreamView>>,
    /// What it observes of floating IPs. Those that it has nothing to say about are left out.
    pub floating_ips: BTreeMap<FloatingIpName, FloatingIpView>,
    /// What meeting instances of its site were read back to announce.
    pub announced: Vec<AnnouncedView>,
    /// Instances of its site that announce no address: with their invalid text, or `None` if they do not report one.
    pub unannounced: BTreeMap<UpstreamName, Option<String>>,
    /// Whether an upstream of its own site accepts connections, healthy or not.
    pub site_reachable: bool,
    /// Rooms of the embedded store that are in use here, to be kept from expiring.
    pub rooms_in_use: Vec<RoomKey>,
    /// How much work is on it.
    pub load: LoadView,
    /// What it sees of the managed Redis.
    pub redis: RedisView,
    /// The certificate that the node uses; `None` if it is not reported.
    pub certificate: Option<CertificateView>,
}

/// What a node sees of the managed Redis.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RedisView {
    /// What its endpoint does.
    pub endpoint: EndpointView,
    /// The server beside it, if that answers and has all its data.
    pub server: Option<RedisServerView>,
    /// Reason why the server beside it is unusable, with the remedy.
    pub server_error: Option<String>,
    /// Whether its endpoint has no server that responds, managed or not.
    pub endpoint_waits: bool,
}

/// Whether a node's endpoint may use a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EndpointView {
    /// The node knows of none. One may run all the same, with permits from other nodes.
    #[default]
    None,
    /// It may, or nobody can tell.
    InUse,
    /// It has stopped for good to use any primary up to this token.
    Stopped(Token),
}

/// A server of the managed Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisServerView {
    /// Its life.
    pub life: RedisLife,
    /// Its part.
    pub part: RedisPart,
    /// How far it is in the history that it shares with the primary, in bytes.
    pub offset: u64,
    /// How many keys it has.
    pub keys: u64,
    /// How long ago all this was seen.
    pub age: Duration,
    /// For how long a replica had heard nothing of its primary then, at most; none: it has not heard of it yet.
    pub silence: Option<Duration>,
}

/// The part that a server plays, by its own word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisPart {
    /// Primary, with so many replicas that follow closely.
    Primary {
        /// How many.
        replicas: u32,
    },
    /// Replica.
    Replica {
        /// Whether it follows somebody now.
        linked: bool,
    },
}

/// A node's settled opinion of one upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamView {
    /// Which.
    pub upstream: UpstreamName,
    /// Whether it is good.
    pub healthy: bool,
    /// One line: what the last probe said.
    pub detail: String,
    /// Time since that probe.
    pub age: Duration,
}

/// Whether a node reaches the session store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum StoreView {
    /// There is none to reach: the embedded store is used.
    #[default]
    Embedded,
    /// It answers.
    Reachable,
    /// It does not.
    Unreachable {
        /// One line about it.
        detail: String,
    },
}

/// What a node observes of one floating IP.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FloatingIpView {
    /// The token under which this node answers for it now: read back from the kernel or provider, not intended.
    pub held: Option<Token>,
    /// The token under which it has finished draining: nothing is in flight any more.
    pub drained: Option<Token>,
    /// What its provider says about where it is routed, where there is one and it answered.
    pub routing: Option<RoutingView>,
    /// The last errand of this life that has ended, and how.
    pub errand: Option<(ErrandId, ErrandEnd)>,
    /// Whether it could move the address at its provider; none: it has no credentials there.
    pub provider: Option<ProviderView>,
    /// What a request through the address, as a stranger makes it, was answered by.
    pub outside: Option<OutsideView>,
    /// A host that is no node and answers for the address too, as its holder sees it.
    pub stranger: Option<HardwareAddress>,
    /// Time since this node last accepted a client at each port of the address. Nodes of the cluster are no clients.
    pub last_clients: BTreeMap<u16, Duration>,
    /// Which instances media that comes to it reaches, where nodes send it on and this one has asked from outside.
    pub media: Option<MediaView>,
    /// Why this node could not serve this address now: one line with the remedy. `None`: it could, or does not know. It is
    /// found by inspecting certificates, ports and interface, without an attempt to hold the address.
    pub unable: Option<String>,
}

/// Instances whose lost media one report names at most.
pub const REPORT_MEDIA_MAX: usize = 16;

/// Whether media reaches instances through an address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MediaView {
    /// How many were reached.
    pub reached: u32,
    /// The others, [`REPORT_MEDIA_MAX`] of them, with a line about what happened instead.
    pub lost: BTreeMap<UpstreamName, String>,
}

/// How a node gets on with the provider of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProviderView {
    /// It could move the address, as far as it knows.
    Able,
    /// It could not, or not for long.
    Unable {
        /// One line: why, and what to do.
        why: String,
    },
}

/// What a provider says about an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutingView {
    /// The node to which it routes it; none: to something that is no node.
    pub to: Option<NodeId>,
    /// Whether it still works on something that it was told.
    pub busy: bool,
    /// The newest errand that had ended, as far as the node knew, before it asked.
    pub after: ErrandId,
}

/// What the address answered to a probe from outside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutsideView {
    /// A node answered and named itself.
    Answered {
        /// The node.
        node: NodeId,
        /// Its token.
        token: Token,
    },
    /// Nothing usable came back.
    Silent {
        /// The silent port, if the observer names one.
        port: Option<u16>,
        /// One line about it.
        detail: String,
    },
}

impl OutsideView {
    /// The token that was seen.
    pub fn token(&self) -> Option<Token> {
        match self {
            Self::Answered { token, .. } => Some(*token),
            Self::Silent { .. } => None,
        }
    }
}

/// What one meeting instance was read back to announce.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnouncedView {
    /// The instance.
    pub upstream: UpstreamName,
    /// The address that it gives to its clients for media.
    pub address: IpAddr,
    /// The token under which that was derived ([`State::session_token`](twinsite_model::State::session_token)).
    pub token: Token,
}

/// How much work is on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LoadView {
    /// Rooms with participants through this node.
    pub rooms: u32,
    /// Open tunnels: `WebSocket` connections.
    pub tunnels: u32,
}

impl NodeReport {
    /// A report that says only who it is from: the start from which a node fills in the rest.
    pub fn empty(node: NodeId, incarnation: Incarnation, seq: u64) -> Self {
        Self {
            node,
            incarnation,
            seq,
            format_max: Format::NEWEST,
            version: String::new(),
            applied: Revision(0),
            not_ready: None,
            draining: false,
            store: StoreView::Embedded,
            peers_heard: BTreeSet::new(),
            upstreams: None,
            floating_ips: BTreeMap::new(),
            announced: Vec::new(),
            unannounced: BTreeMap::new(),
            site_reachable: false,
            rooms_in_use: Vec::new(),
            load: LoadView::default(),
            redis: RedisView::default(),
            certificate: None,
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
