//! Notices for operators: decisions, and alarms that are raised or cleared.

use crate::moves::rule_result::RuleResult;
use crate::report::FaultKind;
use std::time::Duration;
use strum::IntoStaticStr;
use twinsite_model::{
    FloatingIpName, HardwareAddress, NodeId, OperationId, OperationKind, Reason, Revision,
    SiteName, Token, UpstreamName, WallTime,
};
use twinsite_model::{RouteId, RouteName, acme::HostNames};

/// A decision to move an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub ip: FloatingIpName,
    /// The kind of move.
    pub kind: OperationKind,
    /// The reason for the move.
    pub reason: Reason,
    /// The token that is revoked.
    pub from: Option<Token>,
    /// The intended owner.
    pub target: NodeId,
    /// The observations behind the decision.
    pub evidence: Vec<String>,
}

/// An event that operators should know about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A move was decided and proposed.
    Decided(Decision),
    /// A move would have been decided without the `observe_only` policy. Emitted once per decision.
    WouldHave(Decision),
    /// An address should move but is blocked. Emitted once per change of the cause.
    Blocked {
        ip: FloatingIpName,
        /// The reason to move.
        reason: Reason,
        /// The rule results for the best candidate; empty if there is no candidate.
        rules: Vec<RuleResult>,
        /// One line for each node that is not a candidate.
        unfit: Vec<String>,
    },
    /// The owner was silent for more than half of a lease, and renewed in time: it was nearly
    /// replaced.
    NearlyMoved {
        ip: FloatingIpName,
        owner: NodeId,
        token: Token,
        /// Time between the last grant before the silence and the first one after it.
        silent_for: Duration,
        /// The lease duration, after which the owner would have been replaced.
        lease: Duration,
    },
    /// The leadership is being transferred.
    LeadershipMoves {
        /// The new leader.
        to: NodeId,
        /// The reason for the transfer.
        why: String,
    },
    /// An alarm began.
    AlarmRaised(Alarm),
    /// An alarm ended.
    AlarmCleared(Alarm),
}

/// A condition that needs an operator.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Alarm {
    /// No further failure of a voter is tolerated, or a voter is missing.
    RedundancyLost {
        /// Voters without a fresh report.
        missing: Vec<NodeId>,
        /// Number of further voter failures that the quorum survives.
        tolerated: u32,
    },
    /// No other node could take this address.
    NoStandby { ip: FloatingIpName },
    /// No node serves an address, and the cluster does not repair that automatically.
    NotServed {
        ip: FloatingIpName,
        /// The reason that the cluster waits.
        obstacle: Obstacle,
    },
    /// Too many automatic failovers: an address stays with an owner that still serves some clients.
    BreakerOpen {
        /// Time at which the breaker closes automatically.
        until: WallTime,
    },
    /// No external probe has confirmed a move.
    NotVerified {
        ip: FloatingIpName,
        operation: OperationId,
    },
    /// The last move of an address to this standby did not bring the clients there.
    MoveFailed {
        ip: FloatingIpName,
        node: NodeId,
        /// The step that failed, in one line.
        why: String,
        /// Whether it was a move of the address's spare.
        is_rehearsal: bool,
    },
    /// The committed owner, the held address, the external probes and the announcements are
    /// inconsistent.
    Drift {
        ip: FloatingIpName,
        /// The inconsistency.
        what: Drift,
    },
    /// A host outside the cluster also answers for an address.
    AddressConflict {
        ip: FloatingIpName,
        hardware: HardwareAddress,
    },
    /// The provider does not route an address to its committed owner. The previous owner keeps
    /// serving if it can.
    FailoverPending { ip: FloatingIpName },
    /// A node has provider credentials for an address, but could not move it.
    ProviderUnable { ip: FloatingIpName, node: NodeId },
    /// A node may own an address, but could not serve it now.
    NodeUnable {
        ip: FloatingIpName,
        node: NodeId,
        /// The problem and its remedy, in one line.
        why: String,
    },
    /// A node has a lesser fault.
    NodeDegraded {
        node: NodeId,
        /// The subject of the fault.
        kind: FaultKind,
        /// The problem and its remedy, in one line.
        why: String,
    },
    /// A high share of the requests through a node fails.
    RequestsFail {
        node: NodeId,
        /// The route, the upstream and the kind of failure, in one line.
        why: String,
    },
    /// Media sent to an address misses some instances, or reaches the wrong ones.
    MediaLost {
        ip: FloatingIpName,
        /// The affected instances, as far as they are reported.
        upstreams: Vec<UpstreamName>,
    },
    /// A second entrance refuses its clients, so that they take the first.
    EntranceClosed {
        ip: FloatingIpName,
        /// The reason, in one line.
        why: String,
        /// Whether an operator closed it.
        is_manual: bool,
    },
    /// No upstream of a site is healthy.
    SiteUnhealthy { site: SiteName },
    /// An HTTP route serves no client, although its address works.
    RouteDown { route: RouteName },
    /// A TCP route serves no client.
    TcpRouteDown { route: RouteName },
    /// The local program of an owner fails.
    ProgramFails {
        node: NodeId,
        /// The command and its error, in one line.
        why: String,
    },
    /// No server of the managed Redis can be used: meeting servers wait, and then get errors.
    RedisMissing,
    /// The primary of the managed Redis has no replica, so its data would be lost with it.
    RedisAlone {
        /// The node that hosts the primary.
        node: NodeId,
    },
    /// A server of the managed Redis responds, but rejects writes, soon will, or is out of the
    /// owner's reach.
    RedisImpaired {
        /// The node that hosts the server.
        node: NodeId,
        /// The problem and its remedy, in one line.
        why: String,
    },
    /// The renewal of certificates is due.
    CertificateEnds {
        /// Start of the day on which the first certificate expires.
        day: WallTime,
    },
    /// The orders of a server certificate keep failing, or its renewal is overdue.
    CertificateNotRenewed {
        hosts: HostNames,
        /// End of the current certificate's validity; `None` if there is none.
        expires: Option<WallTime>,
    },
}

impl Alarm {
    /// The names of all alarms.
    pub const NAMES: [&'static str; 24] = [
        "redundancy-lost",
        "no-standby",
        "not-served",
        "breaker-open",
        "not-verified",
        "move-failed",
        "drift",
        "address-conflict",
        "failover-pending",
        "provider-unable",
        "node-unable",
        "node-degraded",
        "requests-fail",
        "media-lost",
        "entrance-closed",
        "site-unhealthy",
        "route-down",
        "tcp-route-down",
        "program-fails",
        "redis-missing",
        "redis-alone",
        "redis-impaired",
        "certificate-ends",
        "certificate-not-renewed",
    ];

    /// Whether users notice the condition.
    pub const fn is_critical(&self) -> bool {
        matches!(
            self,
            Self::NotServed { .. }
                | Self::NotVerified { .. }
                | Self::FailoverPending { .. }
                | Self::AddressConflict { .. }
                | Self::Drift { .. }
                | Self::RequestsFail { .. }
                | Self::MediaLost { .. }
                | Self::RouteDown { .. }
                | Self::TcpRouteDown { .. }
                | Self::ProgramFails { .. }
                | Self::RedisMissing
        )
    }

    /// Returns the address that the alarm is about.
    pub const fn ip(&self) -> Option<&FloatingIpName> {
        match self {
            Self::NoStandby { ip }
            | Self::NotServed { ip, .. }
            | Self::NotVerified { ip, .. }
            | Self::MoveFailed { ip, .. }
            | Self::Drift { ip, .. }
            | Self::AddressConflict { ip, .. }
            | Self::FailoverPending { ip }
            | Self::ProviderUnable { ip, .. }
            | Self::NodeUnable { ip, .. }
            | Self::EntranceClosed { ip, .. }
            | Self::MediaLost { ip, .. } => Some(ip),
            _ => None,
        }
    }

    /// Returns the route that the alarm reports as down.
    pub fn route(&self) -> Option<RouteId> {
        match self {
            Self::RouteDown { route } => Some(RouteId::Http(route.clone())),
            Self::TcpRouteDown { route } => Some(RouteId::Tcp(route.clone())),
            Self::ProgramFails { .. } => Some(RouteId::Program),
            _ => None,
        }
    }

    /// Returns the alarm's name for metrics, logs and messages.
    pub const fn as_str(&self) -> &'static str {
        self.into_str()
    }
}

/// Reason that an unserved address is not assigned to a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// An operator paused automatic moves.
    Paused,
    /// The policy leaves failovers to operators.
    Policy,
    /// No available node could take the address.
    NoCandidate,
    /// Every node that was assigned the address failed to serve it.
    OwnersFailed {
        /// The specification that was applied shortly before, if there is one.
        applied: Option<Revision>,
    },
    /// The owner runs, but a fault keeps it from serving.
    OwnerBroken {
        /// The owner.
        node: NodeId,
        /// The fault, in one line.
        why: String,
    },
}

/// An inconsistency between the committed owner, the held address, the external probes and the
/// announcements.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Drift {
    /// The committed owner does not hold the address.
    OwnerDoesNotHold { owner: NodeId },
    /// A node other than the owner holds the address.
    HeldByOther { node: NodeId, token: Token },
    /// External probes reach another node.
    OutsideSeesOther {
        /// The node that answers.
        node: NodeId,
        token: Token,
    },
    /// External probes get no response.
    OutsideSilent,
    /// External probes get no response at one port.
    PortSilent { port: u16 },
    /// Many large external probes fail.
    OutsideLossy,
    /// A meeting instance announces an address that does not match the owner's location.
    AnnouncedDiffers {
        /// Number of such instances.
        instances: u32,
    },
}
