//! Deliberate mistakes, each the removal of one rule, so that tests and the simulation can show that they would
//! notice. Without `--cfg seeded_faults` there are none, and asking costs nothing.

use std::cell::Cell;

/// One rule that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// Grantor: a renewal is granted without any quorum round.
    GrantWithoutRound,
    /// Grantor: a renewal joins a round that began before it arrived.
    GrantFromOlderRound,
    /// Grantor: a proposed, not yet committed, revoke does not stop grants.
    GrantAfterProposedRevoke,
    /// Grantor: not even a committed revoke does.
    GrantAfterRevoke,
    /// Grantor: a later life may renew the token of an earlier one (and holders try).
    OldIncarnationRenews,
    /// Grantor: a released token is granted again.
    ReleasedGrantedAgain,
    /// Fence: complete as soon as it begins.
    SkipWait,
    /// Fence: only `L` is waited for, without the allowance for drift and slack.
    WaitWithoutDrift,
    /// Fence: a leader of a new term counts from zero, not from its election.
    NewTermDoesNotWait,
    /// Holder: the lease counts from the arrival of the grant.
    LeaseFromReceipt,
    /// Holder: goes on after a stand-still as if nothing had happened, until the next tick.
    IgnoreSuspend,
    /// Holder: says `Released` before everything is gone.
    ReleasedBeforeStopped,
    /// Holder: takes the end of an earlier stop for that of the newest.
    AnyStopCounts,
    /// Session store: a writer's token is not compared with the newest.
    ForgetTokenCheck,
    /// Hands: an address counts as let go before its worker has done so.
    StopNotWaitedFor,
    /// Hands: holds an address before the guardian has heard of it.
    HoldBeforeGuardian,
    /// Keeper: a change of the membership that an earlier leader left half done stays so.
    HalfDoneChangeStays,
    /// Reporter: what one leader has heard is not told to the next.
    OpinionsToldOnce,
    /// Controller: an errand that was recalled counts as over at once.
    ErrandNotWaitedFor,
    /// Errands: a call is made without asking whether the errand still stands.
    ErrandWithoutRecheck,
    /// Errands: a call goes on however long it takes.
    ErrandWithoutEnd,
    /// Apply: the encoding is raised before every member reads the newer one.
    FormatRaisedTooEarly,
    /// Announcing: by the agreed owner, before anybody was seen to hold the address.
    AnnounceFromIntention,
    /// Announcing: an answer under an older token than the agreed one counts.
    OldAnswerCounts,
    /// Announcing: an announcement under an older token replaces a newer one.
    OlderAnnouncementReplaces,
    /// Sessions: a store that has forgotten is not filled again.
    StoreNotRefilled,
    /// Sessions: new rooms are placed though no quorum is known.
    RoomsWithoutQuorum,
    /// Managed Redis: another primary is named while endpoints may still use the last one.
    RedisNotWaitedFor,
    /// Managed Redis: a server that was started anew goes on as the primary, with what its disk had.
    RedisLifeIgnored,
    /// Permits for the primary Redis: one lasts from when the quorum answered, not from when it was asked.
    PermitFromReceipt,
    /// Permits: an endpoint is said to have stopped when it was told to.
    EndpointNotWaitedFor,
    /// Controller: too many failovers keep an address at an owner that is gone.
    LostOwnerWaitsForBreaker,
    /// Controller: an owner that strangers do not reach keeps the address.
    SilenceMovesNothing,
    /// Controller: an owner that did not serve the address is not remembered.
    FailedOwnersForgotten,
    /// Controller: a site with too few healthy upstreams gets no address, even one without an owner.
    UnhealthySiteNeverOwns,
    /// Controller: an owner that reports an expired certificate keeps the address.
    UnableOwnerStays,
    /// Permits: an endpoint accepts a permit for a primary that it has reported as stopped.
    PermitAfterStop,
}

impl Fault {
    /// All of them.
    pub const ALL: [Self; 37] = [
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
        Self::OpinionsToldOnce,
        Self::ErrandNotWaitedFor,
        Self::ErrandWithoutRecheck,
        Self::ErrandWithoutEnd,
        Self::FormatRaisedTooEarly,
        Self::AnnounceFromIntention,
        Self::OldAnswerCounts,
        Self::OlderAnnouncementReplaces,
        Self::StoreNotRefilled,
        Self::RoomsWithoutQuorum,
        Self::RedisNotWaitedFor,
        Self::RedisLifeIgnored,
        Self::PermitFromReceipt,
        Self::EndpointNotWaitedFor,
        Self::LostOwnerWaitsForBreaker,
        Self::SilenceMovesNothing,
        Self::FailedOwnersForgotten,
        Self::UnhealthySiteNeverOwns,
        Self::UnableOwnerStays,
        Self::PermitAfterStop,
    ];

    /// Number of lease rules at the start of [`Self::ALL`]. The tests of the controller cover them.
    pub const OF_CONTROLLER: usize = 13;
}

thread_local! {
    static HERE: Cell<Option<Fault>> = const { Cell::new(None) };
}

/// The mistake to make, if any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Faults(Option<Fault>);

impl Faults {
    /// Whether this build can make mistakes: true in a checkout, false in releases and after `cargo install --git`.
    pub const AVAILABLE: bool = cfg!(seeded_faults);

    /// Sets the mistake of this thread. Only tests and the simulation call this.
    pub fn set_here(fault: Option<Fault>) {
        HERE.set(fault);
    }

    /// Returns the mistake of this thread.
    pub fn here() -> Self {
        Self(HERE.get())
    }

    /// Whether this mistake is set.
    pub fn has(&self, fault: Fault) -> bool {
        Self::AVAILABLE && self.0 == Some(fault)
    }
}
