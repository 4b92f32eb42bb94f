//! The kinds of faults that a run can inject.

use super::obstacles::Obstacle;
use crate::cluster::seeded_bug::SeededBug;
use twinsite_model::DisabledRule;

/// A fault that can be injected into a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClusterFault {
    /// A process crashes and is restarted. Its guardian reports the crash.
    Crash,
    /// All processes crash.
    CrashOfAll,
    /// A machine loses power, so no release is sent.
    PowerLoss,
    /// A whole site loses power.
    SiteLoss,
    /// A process is shut down gracefully and restarted.
    Restart,
    /// SIGSTOP and SIGCONT.
    Freeze,
    /// A machine is suspended; its boot clock keeps counting.
    Suspend,
    /// A machine is paused together with its clock.
    GuestPause,
    /// A clock changes its rate.
    Drift,
    /// A wall clock is set wrong, or corrected.
    WallClock,
    /// The link between two nodes is cut in one direction, or one node's peer port is closed.
    OneWayCut,
    /// One node is cut off from all the others.
    Isolation,
    /// A site is cut off from everything else.
    SiteIsolation,
    /// The network is partitioned in two.
    Split,
    /// The network is partitioned in two, but one node reaches both sides.
    Bridge,
    /// Each node reaches only its two neighbours.
    Ring,
    /// A disk sync takes longer than the voters' lease.
    SlowDisk,
    FullDisk,
    /// All round trips of one node take up to three heartbeats longer.
    SlowLink,
    /// All upstreams of one route fail, while another route works.
    DeadRoute,
    /// A disk is gone with everything on it, and the machine joins again under a new id.
    LostDisk,
    /// All machines but one are lost, and an operator recovers the cluster from the survivor.
    Disaster,
    /// Upstreams fail: one, or all of a site.
    Upstreams,
    /// The provider is unreachable from one site, or from all.
    ProviderAway,
    /// An operator moves an address in the provider's console.
    MovedByHand,
    /// A node shuts down gracefully and restarts with a newer binary.
    Upgrade,
    /// The certificate of a running node is withdrawn. It gets a new one before that, or later.
    Withdrawal,
    /// A bit of a disk has flipped, and the machine joins again under a new id.
    FlippedBit,
    /// An instance's announcement file is edited or deleted manually.
    TouchedFile,
    /// External clients get no response from an otherwise healthy host.
    Obstacle(Obstacle),
    /// A fault on the way of clients, at one host or at all.
    Partial(PartialFailure),
    /// The Redis restarts without its data.
    RedisEmptied,
    /// The Redis is killed, and its replica takes its place without the last writes.
    RedisPromoted,
    RedisHangs,
    /// The Redis rejects writes.
    RedisRefuses,
    Managed(ManagedRedisFault),
}

impl ClusterFault {
    /// Whether clients must be served even if the fault is never repaired.
    pub(crate) const fn may_last(self) -> bool {
        !self.is_of_redis()
            && !matches!(
                self,
                Self::CrashOfAll
                    | Self::LostDisk
                    | Self::Disaster
                    | Self::MovedByHand
                    | Self::Upgrade
                    | Self::FlippedBit
                    | Self::TouchedFile
                    | Self::Managed(_)
            )
    }

    pub(crate) const fn is_of_redis(self) -> bool {
        matches!(
            self,
            Self::RedisEmptied | Self::RedisPromoted | Self::RedisHangs | Self::RedisRefuses
        )
    }
}

/// A fault that affects only the managed Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ManagedRedisFault {
    /// A server is killed and restarted.
    ServerKilled,
    ServerHangs,
    /// An endpoint is killed and restarted.
    EndpointKilled,
    EndpointHangs,
    /// An operator requests a switchover of the primary.
    Switched,
    /// A server keeps running, but cannot serve clients or keep up.
    Impaired(RedisImpairment),
}

impl ManagedRedisFault {
    pub(crate) const ALL: [Self; 5] = [
        Self::ServerKilled,
        Self::ServerHangs,
        Self::EndpointKilled,
        Self::EndpointHangs,
        Self::Switched,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::ServerKilled => "managed Redis servers that were killed",
            Self::ServerHangs => "managed Redis servers that hung",
            Self::EndpointKilled => "Redis endpoints that were killed",
            Self::EndpointHangs => "Redis endpoints that hung",
            Self::Switched => "changes of the primary Redis that a person wanted",
            Self::Impaired(which) => which.name(),
        }
    }
}

/// A fault of a server that still responds to its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RedisImpairment {
    /// The disk of one server is full.
    DiskFull,
    /// The disks of all servers are full.
    AllDisksFull,
    /// Every server's disk fails while that server is the primary.
    PrimaryDiskFails,
    /// All servers are at `maxmemory`.
    MemoryFull,
    /// One host does not reach a server. The nodes still reach each other.
    Unreached,
    /// A replica stays linked, but receives old bytes.
    ReplicaLags,
    /// A server restarts without its files, and cannot synchronise.
    Emptied,
    /// A server keeps its data, but cannot synchronise.
    Unsynchronised,
}

impl RedisImpairment {
    pub(crate) const BAD_COPIES: [Self; 2] = [Self::Emptied, Self::Unsynchronised];
    pub(crate) const OF_SERVICE: [Self; 6] = [
        Self::DiskFull,
        Self::AllDisksFull,
        Self::PrimaryDiskFails,
        Self::MemoryFull,
        Self::Unreached,
        Self::ReplicaLags,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::DiskFull | Self::AllDisksFull | Self::PrimaryDiskFails | Self::MemoryFull => {
                "managed Redis servers that rejected writes"
            }
            Self::Unreached => "managed Redis servers that a host did not reach",
            Self::ReplicaLags => "Redis replicas that received old bytes",
            Self::Emptied | Self::Unsynchronised => {
                "Redis servers that were emptied or could not synchronise"
            }
        }
    }

    /// Returns the impairment that exposes a seeded bug, if the bug needs one.
    pub(crate) const fn exposing(bug: SeededBug) -> Option<Self> {
        let SeededBug::Rule(rule) = bug else {
            return None;
        };

        Some(match rule {
            DisabledRule::RedisDiskIgnored => Self::DiskFull,
            DisabledRule::RedisUnreachedStays => Self::Unreached,
            DisabledRule::RedisSuccessorUnchecked => Self::AllDisksFull,
            DisabledRule::RedisMovesForMemory => Self::MemoryFull,
            DisabledRule::RedisTakeoversUnlimited => Self::PrimaryDiskFails,
            DisabledRule::RedisLagIgnored | DisabledRule::RedisLossFromContact => Self::ReplicaLags,
            DisabledRule::RedisStaleTakesOver => Self::Unsynchronised,
            DisabledRule::RedisSilentCopyIgnored => Self::Emptied,
            _ => return None,
        })
    }

    pub(crate) const fn fault(self) -> ClusterFault {
        ClusterFault::Managed(ManagedRedisFault::Impaired(self))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartialFailure {
    /// One host has an obstacle.
    One(Obstacle),
    /// All possible owners have the same obstacle.
    All(Obstacle),
    /// One host has the first obstacle. Another has the second, or all others if it is harmless.
    Two(Obstacle, Obstacle),
    /// Whichever host holds the address has an obstacle.
    Following(Obstacle),
    /// Only the observer beyond the router has an obstacle.
    Witness(Obstacle),
    /// A host loses its carrier for half a second.
    Flap,
}

pub(crate) const PARTIAL_FAILURES: [PartialFailure; 31] = [
    PartialFailure::One(Obstacle::NoCarrier),
    PartialFailure::One(Obstacle::NoRoute),
    PartialFailure::One(Obstacle::GatewayDrops),
    PartialFailure::One(Obstacle::BlackHole),
    PartialFailure::One(Obstacle::NoUpstreams),
    PartialFailure::One(Obstacle::Full),
    PartialFailure::All(Obstacle::NoCarrier),
    PartialFailure::All(Obstacle::NoRoute),
    PartialFailure::All(Obstacle::GatewayDrops),
    PartialFailure::All(Obstacle::NoUpstreams),
    PartialFailure::Flap,
    PartialFailure::One(Obstacle::BansWitness),
    PartialFailure::One(Obstacle::WrongClock),
    PartialFailure::All(Obstacle::HidesOwnAddress),
    PartialFailure::All(Obstacle::TargetDead),
    PartialFailure::Two(Obstacle::NoUpstreams, Obstacle::HidesOwnAddress),
    PartialFailure::Two(Obstacle::NoCarrier, Obstacle::HidesOwnAddress),
    PartialFailure::Two(Obstacle::NoRoute, Obstacle::Unmeasured),
    PartialFailure::Two(Obstacle::NoRoute, Obstacle::TargetDead),
    PartialFailure::Two(Obstacle::NoUpstreams, Obstacle::NoCarrier),
    PartialFailure::Two(Obstacle::GatewayDrops, Obstacle::NoUpstreams),
    PartialFailure::Two(Obstacle::BlackHole, Obstacle::NoRoute),
    PartialFailure::Following(Obstacle::NoUpstreams),
    PartialFailure::Following(Obstacle::GatewayDrops),
    PartialFailure::Witness(Obstacle::GatewayDrops),
    PartialFailure::Witness(Obstacle::LossyProbes),
    PartialFailure::Witness(Obstacle::NoCarrier),
    PartialFailure::One(Obstacle::FirstPortDropped),
    PartialFailure::One(Obstacle::LastPortDropped),
    PartialFailure::All(Obstacle::LastPortDropped),
    PartialFailure::One(Obstacle::Busy),
];

impl PartialFailure {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::One(obstacle) => obstacle.name(),
            Self::All(_) => "obstacles at all hosts",
            Self::Two(..) => "pairs of obstacles",
            Self::Following(_) => "obstacles that followed the owner",
            Self::Witness(_) => "obstacles at the witness",
            Self::Flap => "carriers that flapped",
        }
    }

    /// Returns the lasting fault that shows a seeded bug, if it needs one.
    pub(crate) const fn exposing(bug: SeededBug) -> Option<Self> {
        let SeededBug::Rule(rule) = bug else {
            return None;
        };

        Some(match rule {
            DisabledRule::OwnPathIgnored => Self::One(Obstacle::NoCarrier),
            DisabledRule::OwnProbesIgnored => Self::One(Obstacle::NoUpstreams),
            DisabledRule::LossIgnored => Self::One(Obstacle::BlackHole),
            DisabledRule::FarObserversIgnored => Self::One(Obstacle::GatewayDrops),
            DisabledRule::FullNodeCountsAsBroken => Self::One(Obstacle::Full),
            DisabledRule::MovesWithoutDifference => Self::All(Obstacle::NoRoute),
            DisabledRule::GreenWithoutOutsideView => Self::All(Obstacle::GatewayDrops),
            DisabledRule::DifferenceActsAtOnce => Self::Flap,
            DisabledRule::BackOffIgnored => Self::Following(Obstacle::NoUpstreams),
            DisabledRule::ObserverAlwaysTrusted => Self::Witness(Obstacle::GatewayDrops),
            _ => return None,
        })
    }
}
