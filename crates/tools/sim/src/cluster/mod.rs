//! Simulation of whole clusters with the real consensus (openraft), under seeded faults.

#![allow(clippy::expect_used, reason = "an inconsistent simulation panics, and its seed is reported")]

mod addresses;
mod announced;
mod calm;
mod conditions;
mod convergence;
mod disaster;
mod disk;
mod driver;
mod edges;
mod external_probes;
mod faults;
mod fingerprints;
mod founding;
mod gossip;
mod guardian;
mod headlines;
mod instances;
mod kernel;
mod liveness;
mod managed;
mod managed_check;
mod managed_endpoints;
mod managed_faults;
mod managed_impairments;
mod managed_servers;
mod net;
mod node;
mod obstacles;
mod operators;
mod oracle;
mod partial_failures;
mod paths;
mod pending;
mod plan;
mod probe_model;
mod process;
mod provider;
mod redis;
mod redis_data;
mod redis_store;
#[cfg(test)]
mod regressions;
mod room_log;
mod rooms;
mod rooms_check;
mod run;
mod run_seed;
mod shrink;
mod watch;
mod year;

pub use edges::{EdgeTimes, simulate_edges};
pub use run::{Run, SeedReport};
pub use shrink::shrink;
use twinsite_model::{DisabledRule, DisabledRules};
pub use year::{YearEvent, YearSample, simulate_year};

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
    /// The script of a session store does not compare the writer's token with the newest.
    ScriptForgetsTokenCheck,
    /// The script of a session store keeps the first token that it has seen.
    ScriptForgetsMaximum,
    /// A recently emptied session store places rooms before the peers were asked.
    YoungStoreAsksNobody,
    /// An endpoint of the managed Redis checks its permit when it sends a command, not when the response arrives.
    AnswerAfterPermit,
    /// Disables one safety rule in the product's code. Requires the feature `seeded-faults`.
    Rule(DisabledRule),
}

impl SeededBug {
    /// Whether the bug can only appear with a managed Redis.
    const fn is_about_managed_redis(self) -> bool {
        managed_impairments::RedisImpairment::exposing(self).is_some()
            || matches!(
                self,
                Self::AnswerAfterPermit
                    | Self::Rule(
                        DisabledRule::RedisNotWaitedFor
                            | DisabledRule::RedisLifeIgnored
                            | DisabledRule::PermitFromReceipt
                            | DisabledRule::PermitAfterStop
                            | DisabledRule::EndpointNotWaitedFor
                    )
            )
    }

    /// Whether the bug can only appear when the founder loses its disk.
    const fn is_about_founding(self) -> bool {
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

    /// Whether the bug can only appear with provider calls.
    const fn is_about_provider_calls(self) -> bool {
        matches!(
            self,
            Self::Rule(
                DisabledRule::ProviderCallNotAwaited
                    | DisabledRule::ProviderCallWithoutRecheck
                    | DisabledRule::ProviderCallWithoutEnd
            )
        )
    }

    /// Whether the bug can only appear when external clients cannot reach a running owner.
    const fn is_about_hidden_owners(self) -> bool {
        matches!(
            self,
            Self::Rule(
                DisabledRule::SilenceMovesNothing
                    | DisabledRule::FailedOwnersForgotten
                    | DisabledRule::UnableOwnerStays
            )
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
            Self::YoungStoreAsksNobody,
            Self::AnswerAfterPermit,
        ];
        let rules = DisabledRule::ALL.into_iter().filter(|_| DisabledRules::AVAILABLE).map(Self::Rule);
        own.into_iter().chain(rules).collect()
    }
}
