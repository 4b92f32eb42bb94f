//! What people should know: decisions, and alarms with their end.

use crate::rule_result::RuleResult;
use std::time::Duration;
use twinsite_model::{
    FloatingIpName, HardwareAddress, NodeId, OperationId, OperationKind, Reason, Revision, SiteName, Token,
    UpstreamName, WallTime,
};

/// A decision to move an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The address.
    pub ip: FloatingIpName,
    /// What kind of move.
    pub kind: OperationKind,
    /// Why.
    pub reason: Reason,
    /// The token that is revoked.
    pub from: Option<Token>,
    /// Who shall hold it.
    pub target: NodeId,
    /// What was seen.
    pub evidence: Vec<String>,
}

/// Something that people should know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A move was decided and proposed.
    Decided(Decision),
    /// A move would have been decided, were the policy not `observe_only`. Said once for each decision.
    WouldHave(Decision),
    /// There is a reason to move an address, and something forbids it. Said once for each change of it.
    Blocked {
        /// The address.
        ip: FloatingIpName,
        /// The reason to move.
        reason: Reason,
        /// The rules that were asked of the best candidate; empty when there is no candidate.
        rules: Vec<RuleResult>,
        /// One line for each node that is no candidate.
        unfit: Vec<String>,
    },
    /// The owner was silent for more than half of a lease, and renewed in time: it was nearly replaced.
    NearlyMoved {
        /// The address.
        ip: FloatingIpName,
        /// The owner.
        owner: NodeId,
        /// Its token.
        token: Token,
        /// From the last grant before the silence to the first one after it.
        silent_for: Duration,
        /// After how long it would have been replaced.
        lease: Duration,
    },
    /// Leadership is handed over.
    LeadershipMoves {
        /// To whom.
        to: NodeId,
        /// Why.
        why: String,
    },
    /// An alarm began.
    AlarmRaised(Alarm),
    /// An alarm ended.
    AlarmCleared(Alarm),
}

/// A condition that needs a person.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alarm {
    /// No further failure of a voter is tolerated, or a voter is missing.
    RedundancyLost {
        /// Voters that are not heard.
        missing: Vec<NodeId>,
        /// How many more may fail.
        tolerated: u32,
    },
    /// No other node could take this address.
    NoStandby {
        /// The address.
        ip: FloatingIpName,
    },
    /// No node serves an address, and the cluster does not repair that automatically.
    NotServed {
        /// The address.
        ip: FloatingIpName,
        /// The reason that the cluster waits.
        obstacle: Obstacle,
    },
    /// Too many automatic failovers: the address no longer leaves a live owner automatically.
    BreakerOpen {
        /// When it closes by itself.
        until: WallTime,
    },
    /// A move was not seen to work from outside.
    NotVerified {
        /// The address.
        ip: FloatingIpName,
        /// The operation.
        operation: OperationId,
    },
    /// What is agreed, held, seen from outside and announced do not fit together.
    Drift {
        /// The address.
        ip: FloatingIpName,
        /// Where.
        what: Drift,
    },
    /// A host that is no node answers for an address too.
    AddressConflict {
        /// The address.
        ip: FloatingIpName,
        /// The host.
        hardware: HardwareAddress,
    },
    /// A provider does not route an address to its agreed owner: whoever had it before serves on, if it can.
    FailoverPending {
        /// The address.
        ip: FloatingIpName,
    },
    /// A node has credentials at the provider of an address, and could not move it.
    ProviderUnable {
        /// The address.
        ip: FloatingIpName,
        /// The node.
        node: NodeId,
    },
    /// A node may own an address, and could not serve it now.
    NodeUnable {
        /// The address.
        ip: FloatingIpName,
        /// The node.
        node: NodeId,
        /// The problem and its remedy, in one line.
        why: String,
    },
    /// Media that comes to an address does not reach all instances, or the wrong ones.
    MediaLost {
        /// The address.
        ip: FloatingIpName,
        /// The instances, as many as are told.
        upstreams: Vec<UpstreamName>,
    },
    /// No upstream of a site is healthy.
    SiteUnhealthy {
        /// The site.
        site: SiteName,
    },
    /// No server of the managed Redis can be used: meeting servers wait, and then get errors.
    RedisMissing,
    /// The primary of the managed Redis has no replica: what it is told is lost with it.
    RedisAlone {
        /// The node beside which it runs.
        node: NodeId,
    },
    /// The renewal of certificates is due.
    CertificateEnds {
        /// Begin of the day on which the first one ends.
        day: WallTime,
    },
}

impl Alarm {
    /// Every name that there is.
    pub const NAMES: [&'static str; 15] = [
        "redundancy-lost",
        "no-standby",
        "not-served",
        "breaker-open",
        "not-verified",
        "drift",
        "address-conflict",
        "failover-pending",
        "provider-unable",
        "node-unable",
        "media-lost",
        "site-unhealthy",
        "redis-missing",
        "redis-alone",
        "certificate-ends",
    ];

    /// Its name in metrics, logs and messages.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::RedundancyLost { .. } => "redundancy-lost",
            Self::NoStandby { .. } => "no-standby",
            Self::NotServed { .. } => "not-served",
            Self::BreakerOpen { .. } => "breaker-open",
            Self::NotVerified { .. } => "not-verified",
            Self::Drift { .. } => "drift",
            Self::AddressConflict { .. } => "address-conflict",
            Self::FailoverPending { .. } => "failover-pending",
            Self::ProviderUnable { .. } => "provider-unable",
            Self::NodeUnable { .. } => "node-unable",
            Self::MediaLost { .. } => "media-lost",
            Self::SiteUnhealthy { .. } => "site-unhealthy",
            Self::RedisMissing => "redis-missing",
            Self::RedisAlone { .. } => "redis-alone",
            Self::CertificateEnds { .. } => "certificate-ends",
        }
    }
}

/// Reason that an unserved address is not assigned to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// A person paused automatic moves.
    Paused,
    /// The policy leaves failovers to people.
    Policy,
    /// No node is there that could take it.
    NoCandidate,
    /// Every node that was given the address did not serve it.
    OwnersFailed {
        /// The specification that was applied shortly before, if there is one.
        applied: Option<Revision>,
    },
}

/// Two of the four truths about an address that differ.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Drift {
    /// The agreed owner does not hold it.
    OwnerDoesNotHold {
        /// The owner.
        owner: NodeId,
    },
    /// A node that is not the owner holds it.
    HeldByOther {
        /// The node.
        node: NodeId,
        /// Its token.
        token: Token,
    },
    /// From outside another node answers.
    OutsideSeesOther {
        /// The node that answers.
        node: NodeId,
        /// Its token.
        token: Token,
    },
    /// From outside nothing answers.
    OutsideSilent,
    /// A meeting instance announces an address that the owner's place does not explain.
    AnnouncedDiffers {
        /// How many instances.
        instances: u32,
    },
}
