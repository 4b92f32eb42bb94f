//! Deliberate bugs, which show whether the checks work.

use twinsite_model::DisabledRule;

/// A deliberate bug that shows whether the checks detect it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeededBug {
    /// The disk acknowledges a write before syncing it.
    AcknowledgeBeforeSync,
    /// A vote is granted without being persisted.
    VoteNotKept,
    /// A read does not wait until its node has applied the read index.
    ReadBeforeApplied,
    /// A node that believes it is the leader answers reads without a quorum round.
    TrustTheFlag,
    /// A leader answers reads if a quorum confirmed it recently, by its own clock.
    LeaseRead,
    /// A machine that has lost its disk joins again under its old id.
    ReuseNodeId,
    /// The kernel keeps answering after the holder's lease expires.
    NoKernelDeadline,
    /// An address is reported as released but stays on the host.
    ReleasedAndStillThere,
    /// The guardian broadcasts a release before removing the address from the kernel.
    GuardianSpeaksTooSoon,
    /// A damaged log is truncated at the damage and then used.
    DamageIsGuessedAt,
    /// A watcher silently misses a change.
    WatchMisses,
    /// The script of a session store does not compare the node's session token with the newest.
    ScriptForgetsTokenCheck,
    /// The script of a session store keeps the first token that it has seen.
    ScriptForgetsMaximum,
    /// A recently emptied session store places rooms before the peers were asked.
    YoungStoreSkipsPeers,
    /// An endpoint of the managed Redis checks its permit when it sends a command, not when the
    /// response arrives.
    AnswerAfterPermit,
    /// A connection is kept after a planned move, although its socket is not bound to the relay.
    KeptSocketNotBound,
    /// Disables one safety rule in the product's code. Requires the feature `seeded-faults`.
    Rule(DisabledRule),
}

impl SeededBug {
    /// Whether the bug can only appear when the founder loses its disk.
    pub(super) const fn is_about_founding(self) -> bool {
        matches!(
            self,
            Self::Rule(
                DisabledRule::FoundsWithoutAsking
                    | DisabledRule::HistoriesMix
                    | DisabledRule::CallersNotCompared
                    | DisabledRule::UnnamedHistoryAdoptsAny
                    | DisabledRule::LostDiskContinues
                    | DisabledRule::MinorityHistoryContinues
                    | DisabledRule::StrayNodeStopsOthers
            )
        )
    }

    /// Whether the bug can only appear while clients keep their connections.
    pub(super) const fn is_about_handovers(self) -> bool {
        matches!(
            self,
            Self::KeptSocketNotBound
                | Self::Rule(
                    DisabledRule::NewOwnerDrains
                        | DisabledRule::LastConnectionsUnconfirmed
                        | DisabledRule::LateRouteIgnored
                )
        )
    }

    /// Whether the bug can only appear in a race at the end of a drain.
    pub(super) const fn is_about_drains(self) -> bool {
        matches!(
            self,
            Self::Rule(DisabledRule::NewOwnerDrains | DisabledRule::LastConnectionsUnconfirmed)
        )
    }

    /// Whether the bug can only appear with a second entrance.
    pub(super) const fn is_about_entrances(self) -> bool {
        matches!(
            self,
            Self::Rule(
                DisabledRule::EntrancesApart
                    | DisabledRule::EntranceNeverCloses
                    | DisabledRule::EntranceStaysClosed
            )
        )
    }

    /// Whether the bug can only appear on a route with `primary_only`.
    pub(super) const fn is_about_writers(self) -> bool {
        matches!(
            self,
            Self::Rule(DisabledRule::WriterNotWaitedFor | DisabledRule::WriterRivalIgnored)
        )
    }

    /// Whether the bug can only appear with provider calls.
    pub(super) const fn is_about_provider_calls(self) -> bool {
        matches!(self, Self::Rule(DisabledRule::ProviderCallNotAwaited))
    }

    /// Whether the bug lets a node call the provider after its time.
    pub(super) const fn is_about_late_calls(self) -> bool {
        matches!(
            self,
            Self::Rule(
                DisabledRule::ProviderCallWithoutRecheck | DisabledRule::ProviderCallWithoutEnd
            )
        )
    }

    /// Whether the bug can only appear when external clients cannot reach a running owner.
    pub(super) const fn is_about_hidden_owners(self) -> bool {
        matches!(
            self,
            Self::Rule(DisabledRule::SilenceMovesNothing | DisabledRule::UnableOwnerStays)
        )
    }

    /// Returns all seeded bugs available in this build.
    pub fn all() -> Vec<Self> {
        let own = [
            Self::AcknowledgeBeforeSync,
            Self::VoteNotKept,
            Self::ReadBeforeApplied,
            Self::TrustTheFlag,
            Self::LeaseRead,
            Self::ReuseNodeId,
            Self::NoKernelDeadline,
            Self::ReleasedAndStillThere,
            Self::GuardianSpeaksTooSoon,
            Self::DamageIsGuessedAt,
            Self::WatchMisses,
            Self::ScriptForgetsTokenCheck,
            Self::ScriptForgetsMaximum,
            Self::YoungStoreSkipsPeers,
            Self::AnswerAfterPermit,
            Self::KeptSocketNotBound,
        ];

        if !DisabledRule::AVAILABLE {
            return own.into();
        }

        let rules = DisabledRule::ALL.into_iter().map(Self::Rule);
        own.into_iter().chain(rules).collect()
    }
}
