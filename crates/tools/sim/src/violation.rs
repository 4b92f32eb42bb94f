//! The rules that the simulation checks, and their violations.

use std::fmt;

/// A rule that the simulation checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rule {
    /// At most one node answers for an address.
    OneAnswer,
    /// Tokens only grow, and each has one owner.
    TokensGrow,
    /// The same log gives the same state on every node, and committed entries persist.
    SameState,
    /// Announcements and the session token never go back to an older token.
    AnnouncedGrows,
    /// After healing, every address is soon answered, and the cluster then stays stable.
    Recovers,
    /// A cluster is founded once, if a node with its history is reachable. Two histories never mix,
    /// and only the one without a quorum stops.
    OneHistory,
    /// A term has one leader.
    OneLeader,
    /// An acknowledged revision persists and matches its request.
    Acknowledged,
    /// A read sees every write that was acknowledged before it began.
    FreshRead,
    /// A room is placed under the newest token only.
    SessionTokens,
    /// Every watcher sees every change, with the same events as all others.
    WatchIsComplete,
    /// At most one provider call per address is in flight.
    OneCall,
    /// Every node that has started once can read every log entry.
    Readable,
    /// A floating address is announced only at a site that answered for it, under a token as new as
    /// the agreed one.
    AnnouncedFollows,
    /// A new room is placed only where a quorum is known to exist.
    QuorumFirst,
    /// A recently emptied session store places a room only after the node asked all peers.
    PeersFirst,
    /// No client of the managed Redis gets a response from a former primary.
    OnePrimary,
    /// Two servers of a route with `primary_only` never both get new connections.
    OneWriter,
    /// The managed Redis keeps acknowledged writes, except for the loss that the cluster reports.
    LossIsSaid,
    /// Only an operator makes an empty or stale Redis server primary while another server has the
    /// data.
    GoodCopyStays,
    /// With synchronous replication, only an operator gives up an acknowledged write that a running
    /// Redis server has.
    WritesSurvive,
    /// While one majority of the voters is sound, and one of them can serve, external clients are
    /// served at the address in time.
    Served,
    /// An owner in a sound majority keeps its clients, except for one disconnection on a shared
    /// network.
    NoHarm,
    /// An owner that is sound itself gives its clients pages, logins and new rooms, unless it has
    /// neither a majority nor a long lease.
    SoundOwnerServes,
    /// The headline is not good while clients fail, and the cluster names a lasting fault.
    HeadlineIsTrue,
    /// A failover that the leader has promised for some seconds happens in the stated time.
    ForecastIsTrue,
    /// An address stays at a running owner unless another candidate is better.
    NoNeedlessMove,
    /// Without a fault, neither a switchover nor a reload closes a connection.
    ConnectionsKept,
    /// Both entrances of a service prefer the same site.
    OneActiveSite,
    /// A second entrance is closed only while it is cut off and the first serves.
    AnEntranceIsOpen,
    /// A second entrance that is cut off from the active site closes in time, and no address moves
    /// for it.
    CutEntranceCloses,
    /// Under one lasting fault, a second entrance keeps its clients out only for a bounded time
    /// longer.
    SecondEntranceDoesNoHarm,
    /// Clients get the same service with a spare address as without.
    SpareChangesNothing,
    /// A name never loses its last record of a node, and no foreign record changes.
    RecordsStay,
    /// A former owner of a name counts as in use, and its loss as an outage, until the TTL has passed.
    CachesCount,
    /// An owner of a name without a quorum refuses its clients once they can reach another owner,
    /// and never before.
    ReplacedOwnerCloses,
    /// A node whose certificate is withdrawn gets no later entry.
    WithdrawnLearnsNothing,
    /// No assertion fails.
    NoPanic,
}

/// A violation of a rule.
#[derive(Debug, Clone, PartialEq)]
pub struct Violation {
    /// The violated rule.
    pub rule: Rule,
    /// Time of the violation, in seconds of true time.
    pub at_seconds: f64,
    /// Description of the observation.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} at {:.6} s: {}",
            self.rule, self.at_seconds, self.detail
        )
    }
}
