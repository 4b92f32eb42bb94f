//! Whole clusters of the real consensus, with openraft in it, through seeded disasters.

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

/// A mistake that is built in to see that it is noticed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    /// The disk says that it has synced before it has.
    AcknowledgeBeforeSync,
    /// A vote is not on the disk when it is given.
    VoteNotKept,
    /// A read does not wait until its node has applied what the quorum round stood for.
    ReadBeforeApplied,
    /// A read is answered by the node that believes to lead, without a quorum round.
    TrustTheFlag,
    /// A read is answered by a leader that a quorum confirmed a moment ago, by its own clock.
    LeaseRead,
    /// A machine that has lost its disk joins again under its old id.
    ReuseNodeId,
    /// The kernel does not end what a holder answers when its lease ends.
    NoKernelDeadline,
    /// An address is said to be let go, and is still there.
    ReleasedAndStillThere,
    /// The guardian says that a token has ended before it has taken the address off the kernel.
    GuardianSpeaksTooSoon,
    /// A damaged log is cut off where it is damaged, and used.
    DamageIsGuessedAt,
    /// Somebody who watches misses a change, and is not told.
    WatchMisses,
    /// The script of a session store does not compare the writer's token with the newest.
    ScriptForgetsTokenCheck,
    /// The script of a session store keeps the first token that it has seen.
    ScriptForgetsMaximum,
    /// A session store that was emptied a moment ago gives places before anybody was asked.
    YoungStoreAsksNobody,
    /// An endpoint of the managed Redis looks at its permit when a command goes, not when the answer comes.
    AnswerAfterPermit,
    /// One rule less in the product's own code; only in builds with `--cfg seeded_faults`.
    Rule(Fault),
}

impl Mistake {
    /// Whether it can only show where the cluster manages a Redis.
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

    /// Whether it can only show where a provider is called.
    const fn is_about_errands(self) -> bool {
        matches!(self, Self::Rule(Fault::ErrandWithoutRecheck | Fault::ErrandWithoutEnd))
    }

    /// Whether it can only show where strangers do not reach an owner that lives.
    const fn is_about_hidden_owners(self) -> bool {
        matches!(
            self,
            Self::Rule(Fault::SilenceMovesNothing | Fault::FailedOwnersForgotten | Fault::UnableOwnerStays)
        )
    }

    /// All that this build can make.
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
