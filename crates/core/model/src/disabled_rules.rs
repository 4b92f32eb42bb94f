//! Seeded bugs that each disable one safety rule, to show that the tests and the simulation detect
//! the omission. Without the feature `seeded-faults` no rule is disabled, and the checks have no
//! cost.

use std::cell::Cell;

/// A safety rule that is deliberately disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DisabledRule {
    /// Lease manager: grants a renewal without a quorum round.
    GrantWithoutRound,
    /// Lease manager: lets a renewal join a round that began before the renewal arrived.
    GrantFromOlderRound,
    /// Lease manager: keeps granting after a revocation is proposed but not yet committed.
    GrantAfterProposedRevoke,
    /// Lease manager: keeps granting after a revocation is committed.
    GrantAfterRevoke,
    /// Lease manager: lets a later incarnation renew the token of an earlier one (and lease clients
    /// try).
    OldIncarnationRenews,
    /// Lease manager: grants a released token again.
    ReleasedGrantedAgain,
    /// Fence: complete as soon as it begins.
    SkipWait,
    /// Fence: only `L` is waited for, without the allowance for drift and slack.
    WaitWithoutDrift,
    /// Fence: a leader of a new term counts from zero, not from its election.
    NewTermDoesNotWait,
    /// Lease client: counts the lease from the arrival of the grant.
    LeaseFromReceipt,
    /// Lease client: ignores a suspension until the next tick.
    IgnoreSuspend,
    /// Lease client: reports `Released` before the address is fully released.
    ReleasedBeforeStopped,
    /// Lease client: mistakes the completion of an earlier stop for that of the newest.
    AnyStopCounts,
    /// Session store: a node's session token is not compared with the newest.
    ForgetTokenCheck,
    /// Floating IP driver: counts an address as released before its worker has released it.
    StopNotWaitedFor,
    /// Floating IP driver: holds an address before the guardian knows of it.
    HoldBeforeGuardian,
    /// Membership reconciler: does not finish a membership change that an earlier leader left half
    /// done.
    HalfDoneChangeStays,
    /// Founding: a founder with an empty disk does not ask its peers.
    FoundsWithoutAsking,
    /// Founding: a node accepts messages from another history.
    HistoriesMix,
    /// Founding: a node accepts reports and renewals from another history.
    CallersNotCompared,
    /// Founding: a history of an earlier release takes the name of any founding.
    UnnamedHistoryAdoptsAny,
    /// Founding: a node continues although a peer knows it with another disk.
    LostDiskContinues,
    /// Founding: a node continues although a majority of the voters has another history.
    MinorityHistoryContinues,
    /// Founding: one peer with another history stops a node.
    StrayNodeStopsOthers,
    /// Reporter: does not resend its health votes, after a loss or to a new leader.
    OpinionsToldOnce,
    /// Controller: treats a recalled provider call as finished immediately.
    ProviderCallNotAwaited,
    /// Provider calls: a node makes a call without confirming that the order is still valid.
    ProviderCallWithoutRecheck,
    /// Provider calls: a call has no timeout.
    ProviderCallWithoutEnd,
    /// Apply: the encoding is raised before every member reads the newer one.
    FormatRaisedTooEarly,
    /// Announcing: follows the agreed owner before any node was observed to hold the address.
    AnnounceFromIntention,
    /// Announcing: accepts a response under a token older than the agreed one.
    OldAnswerCounts,
    /// Announcing: an announcement under an older token replaces a newer one.
    OlderAnnouncementReplaces,
    /// Sessions: a store that has lost its data is not refilled.
    StoreNotRefilled,
    /// Sessions: new rooms are placed though no quorum is known.
    RoomsWithoutQuorum,
    /// Managed Redis: another primary is named while endpoints may still use the last one.
    RedisNotWaitedFor,
    /// Managed Redis: a restarted server continues as the primary, with the data from its disk.
    RedisIncarnationIgnored,
    /// Managed Redis: a primary that cannot write to its disk stays primary.
    RedisDiskIgnored,
    /// Managed Redis: a primary that the owner's endpoint does not reach stays primary.
    RedisUnreachedStays,
    /// Managed Redis: a replica takes over although it has the same fault.
    RedisSuccessorUnchecked,
    /// Managed Redis: a replica takes over from a primary that has reached `maxmemory`.
    RedisMovesForMemory,
    /// Managed Redis: takeovers from an impaired primary follow each other without a pause.
    RedisTakeoversUnlimited,
    /// Managed Redis: a replica counts as long as it responds, however far behind it is.
    RedisLagIgnored,
    /// Managed Redis: the reported loss begins at the replica's last contact, regardless of its
    /// offset.
    RedisLossFromContact,
    /// Managed Redis: a replica that is not in step replaces a primary that the owner does not
    /// reach.
    RedisStaleTakesOver,
    /// Managed Redis: any server becomes primary while the one with the data does not respond.
    RedisSilentCopyIgnored,
    /// Redis permits: a permit counts from the quorum's response instead of from the request.
    PermitFromReceipt,
    /// Permits: an endpoint is reported as stopped as soon as the stop is requested.
    EndpointNotWaitedFor,
    /// Controller: too many failovers keep an address at an owner that is gone.
    LostOwnerWaitsForBreaker,
    /// Controller: an owner that external probes cannot reach keeps the address.
    SilenceMovesNothing,
    /// Controller: an owner that did not serve the address is not remembered.
    FailedOwnersForgotten,
    /// Controller: a site with too few healthy upstreams gets no address, even one without an
    /// owner.
    UnhealthySiteNeverOwns,
    /// Controller: an owner that reports an expired certificate keeps the address.
    UnableOwnerStays,
    /// Controller: a host's lost carrier, route or gateway lowers no grade.
    OwnPathIgnored,
    /// Controller: a node that reaches no upstream lowers no grade.
    OwnProbesIgnored,
    /// Controller: only unbroken silence counts against an owner.
    LossIgnored,
    /// Controller: an observer beyond the router counts like one on the segment.
    FarObserversIgnored,
    /// Controller: a broken owner is replaced although no candidate is better.
    MovesWithoutDifference,
    /// Controller: a difference moves an address without lasting.
    DifferenceActsAtOnce,
    /// Controller: probes that a full node rejects lower its grade.
    FullNodeCountsAsBroken,
    /// Controller: the headline needs no evidence from outside.
    GreenWithoutOutsideView,
    /// Controller: a node that has just lost an address for a fault gets it back without a pause.
    BackOffIgnored,
    /// Controller: one failing observer outweighs all other evidence.
    ObserverAlwaysTrusted,
    /// Permits: an endpoint accepts a permit for a primary that it has reported as stopped.
    PermitAfterStop,
    /// Reconciler: the new owner of a planned move drains too, and reports it.
    NewOwnerDrains,
    /// Handover: the address leaves before the next owner diverts the last connections.
    LastConnectionsUnconfirmed,
    /// Reconciler: a route that changes after the timeout of its step ends no move.
    LateRouteIgnored,
    /// Second entrance: prefers the instances of its own site.
    EntrancesApart,
    /// Second entrance: stays open while it is cut off from the active site.
    EntranceNeverCloses,
    /// Second entrance: stays closed when the first is lost.
    EntranceStaysClosed,
    /// Second entrance: stays open whatever the grade of its node.
    EntranceGradeIgnored,
    /// Second entrance: closes only by the leader's order.
    IsolatedEntranceStaysOpen,
    /// Second entrance: closes without a quorum, even if the first is lost.
    LastEntranceCloses,
    /// Forecast: counts every voter that reports, whatever its disk and its links.
    HeardVoterCounts,
    /// Writers: a new writer gets connections before the nodes have left the former node.
    WriterNotWaitedFor,
    /// Writers: a node without a quorum keeps its node, although another server passes too.
    WriterRivalIgnored,
    /// Consensus: a leader without a quorum keeps sending heartbeats.
    LeaderWithoutQuorumSpeaks,
    /// Controller: a leader that no majority can call keeps the leadership, and decides.
    UncallableLeaderStays,
    /// Controller: the failover of an address waits while its spare moves.
    FailoverWaitsForRehearsal,
    /// Controller: an owner that only the leader does not reach is replaced.
    OwnerBehindBridgeReplaced,
    /// Names: the records change as soon as the owner's lease has ended.
    NameMovesAtOnce,
    /// Names: a record is deleted, and then created with the new address.
    RecordDeletedFirst,
    /// Names: a record with an address of no node is replaced too.
    ForeignRecordReplaced,
    /// Names: a former owner counts as unused as soon as the records have changed.
    CachesIgnored,
    /// Names: an isolated owner keeps its clients after the others have replaced it.
    ReplacedOwnerKeepsClients,
    /// Proxy: routes by the agreed verdicts, whatever its own probes say.
    VerdictsOverruleOwner,
    /// Long lease: is never granted.
    NoLongLease,
    /// Long lease: a silent owner is replaced after the short lease.
    LongLeaseNotWaitedFor,
    /// Long lease: the owner keeps renewing its short lease after the time is up.
    LongLeaseWithoutEnd,
    /// Long lease: the owner does not ask the other keepers.
    KeepersNotAsked,
    /// Long lease: an owner keeps using it after it has learnt of the end.
    EndingLongLeaseRenewed,
    /// Long lease: the short lease that the owner has last given itself is not waited for.
    LastRenewalNotWaitedFor,
    /// Long lease: the primary Redis is fenced while a silent owner may still issue permits.
    RedisIgnoresLongLease,
    /// Synchronous replication: a replica that writes no longer wait for takes over, if it is close.
    RemovedReplicaTakesOver,
    /// Synchronous replication: a replica is a candidate before it has the earlier writes.
    CandidateWithoutCatchingUp,
    /// Synchronous replication: a candidate takes over although a deputy has gone alone.
    DeputyNotAsked,
    /// Long lease: a forced recovery assumes that no lost node has one.
    RecoveryIgnoresLongLease,
    /// Long lease: a leader does not record how long it has waited.
    ElectionRestartsLongLease,
}

impl DisabledRule {
    /// All rules that can be disabled.
    pub const ALL: [Self; 97] = [
        Self::GrantWithoutRound,
        Self::GrantFromOlderRound,
        Self::GrantAfterProposedRevoke,
        Self::GrantAfterRevoke,
        Self::OldIncarnationRenews,
        Self::ReleasedGrantedAgain,
        Self::SkipWait,
        Self::WaitWithoutDrift,
        Self::NewTermDoesNotWait,
        Self::LeaseFromReceipt,
        Self::IgnoreSuspend,
        Self::ReleasedBeforeStopped,
        Self::AnyStopCounts,
        Self::ForgetTokenCheck,
        Self::StopNotWaitedFor,
        Self::HoldBeforeGuardian,
        Self::HalfDoneChangeStays,
        Self::FoundsWithoutAsking,
        Self::HistoriesMix,
        Self::CallersNotCompared,
        Self::UnnamedHistoryAdoptsAny,
        Self::LostDiskContinues,
        Self::MinorityHistoryContinues,
        Self::StrayNodeStopsOthers,
        Self::OpinionsToldOnce,
        Self::ProviderCallNotAwaited,
        Self::ProviderCallWithoutRecheck,
        Self::ProviderCallWithoutEnd,
        Self::FormatRaisedTooEarly,
        Self::AnnounceFromIntention,
        Self::OldAnswerCounts,
        Self::OlderAnnouncementReplaces,
        Self::StoreNotRefilled,
        Self::RoomsWithoutQuorum,
        Self::RedisNotWaitedFor,
        Self::RedisIncarnationIgnored,
        Self::RedisDiskIgnored,
        Self::RedisUnreachedStays,
        Self::RedisSuccessorUnchecked,
        Self::RedisMovesForMemory,
        Self::RedisTakeoversUnlimited,
        Self::RedisLagIgnored,
        Self::RedisLossFromContact,
        Self::RedisStaleTakesOver,
        Self::RedisSilentCopyIgnored,
        Self::PermitFromReceipt,
        Self::EndpointNotWaitedFor,
        Self::LostOwnerWaitsForBreaker,
        Self::SilenceMovesNothing,
        Self::FailedOwnersForgotten,
        Self::UnhealthySiteNeverOwns,
        Self::UnableOwnerStays,
        Self::OwnPathIgnored,
        Self::OwnProbesIgnored,
        Self::LossIgnored,
        Self::FarObserversIgnored,
        Self::MovesWithoutDifference,
        Self::DifferenceActsAtOnce,
        Self::FullNodeCountsAsBroken,
        Self::GreenWithoutOutsideView,
        Self::BackOffIgnored,
        Self::ObserverAlwaysTrusted,
        Self::PermitAfterStop,
        Self::NewOwnerDrains,
        Self::LastConnectionsUnconfirmed,
        Self::LateRouteIgnored,
        Self::EntrancesApart,
        Self::EntranceNeverCloses,
        Self::EntranceStaysClosed,
        Self::EntranceGradeIgnored,
        Self::IsolatedEntranceStaysOpen,
        Self::LastEntranceCloses,
        Self::HeardVoterCounts,
        Self::WriterNotWaitedFor,
        Self::WriterRivalIgnored,
        Self::LeaderWithoutQuorumSpeaks,
        Self::UncallableLeaderStays,
        Self::FailoverWaitsForRehearsal,
        Self::OwnerBehindBridgeReplaced,
        Self::NameMovesAtOnce,
        Self::RecordDeletedFirst,
        Self::ForeignRecordReplaced,
        Self::CachesIgnored,
        Self::ReplacedOwnerKeepsClients,
        Self::VerdictsOverruleOwner,
        Self::NoLongLease,
        Self::LongLeaseNotWaitedFor,
        Self::LongLeaseWithoutEnd,
        Self::KeepersNotAsked,
        Self::EndingLongLeaseRenewed,
        Self::LastRenewalNotWaitedFor,
        Self::RedisIgnoresLongLease,
        Self::RecoveryIgnoresLongLease,
        Self::ElectionRestartsLongLease,
        Self::RemovedReplicaTakesOver,
        Self::CandidateWithoutCatchingUp,
        Self::DeputyNotAsked,
    ];

    /// Number of lease rules at the start of [`Self::ALL`]. The tests of the controller cover them.
    pub const OF_CONTROLLER: usize = 13;
}

thread_local! {
    static SEEDED_RULE: Cell<Option<DisabledRule>> = const { Cell::new(None) };
}

impl DisabledRule {
    /// Whether a test has seeded this bug on this thread. Always false in a released program.
    pub fn is_seeded(self) -> bool {
        Self::AVAILABLE && SEEDED_RULE.get() == Some(self)
    }

    /// Returns `correct`, or `wrong` if a test has seeded this bug.
    ///
    /// Call this in a statement of its own after the true rule, so that the rule stays readable.
    pub fn hook<T>(self, correct: T, wrong: T) -> T {
        if self.is_seeded() { wrong } else { correct }
    }

    /// Whether this build can disable rules. Tests can, and a plain `cargo build --release` cannot.
    pub const AVAILABLE: bool = cfg!(feature = "seeded-faults");

    /// Sets the disabled rule of this thread. Only tests and the simulation call this.
    pub fn set_for_thread(fault: Option<DisabledRule>) {
        SEEDED_RULE.set(fault);
    }
}
