//! Simulation of whole clusters with the real consensus (openraft), under seeded faults.

#![allow(clippy::expect_used, reason = "a simulation that contradicts itself ends, and its seed is told")]

mod addresses;
mod announced;
mod conditions;
mod disaster;
mod disk;
mod fingerprints;
mod guardian;
mod holding;
mod instances;
mod kernel;
mod life;
mod liveness;
mod managed;
mod managed_check;
mod managed_endpoints;
mod managed_faults;
mod managed_servers;
mod misfortunes;
mod net;
mod node;
mod obstacles;
mod oracle;
mod outside;
mod pending;
mod people;
mod plan;
mod process;
mod provider;
mod redis;
mod redis_data;
mod redis_store;
mod room_log;
mod rooms;
mod rooms_check;
mod run;
mod shrink;
mod sight;
mod spread;
mod sweep;
mod watch;
mod wellness;

pub use run::{Report, Run};
pub use shrink::shrink;
pub use sweep::{Found, sweep};
use twinsite_model::{Fault, Faults};

/// A deliberate bug that shows whether the checks detect it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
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
    /// Disables one safety rule in the product's code. Requires a build with `--cfg seeded_faults`.
    Rule(Fault),
}

impl Mistake {
    /// Whether the bug can only appear with a managed Redis.
    const fn is_about_managed_redis(self) -> bool {
        matches!(
            self,
            Self::AnswerAfterPermit
                | Self::Rule(
                    Fault::RedisNotWaitedFor
                        | Fault::RedisLifeIgnored
                        | Fault::PermitFromReceipt
                        | Fault::PermitAfterStop
                        | Fault::EndpointNotWaitedFor
                )
        )
    }

    /// Whether the bug can only appear with provider calls.
    const fn is_about_errands(self) -> bool {
        matches!(self, Self::Rule(Fault::ErrandWithoutRecheck | Fault::ErrandWithoutEnd))
    }

    /// Whether the bug can only appear when external clients cannot reach a running owner.
    const fn is_about_hidden_owners(self) -> bool {
        matches!(
            self,
            Self::Rule(Fault::SilenceMovesNothing | Fault::FailedOwnersForgotten | Fault::UnableOwnerStays)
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
        let rules = Fault::ALL.into_iter().filter(|_| Faults::AVAILABLE).map(Self::Rule);
        own.into_iter().chain(rules).collect()
    }
}
