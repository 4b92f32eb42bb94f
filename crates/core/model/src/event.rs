//! Events that commands produce. They feed `Watch`, logs and drill timelines.

use crate::acme::HostNames;
use crate::certificates::CertificateSerial;
use crate::drill::DrillOutcome;
use crate::format::Format;
use crate::ids::{
    DrillId, FloatingIpName, Generation, Incarnation, NodeId, OperationId, PrimaryToken,
    ProviderCallId, RoomKey, RouteName, SessionToken, SiteName, Token, UpstreamName,
};
use crate::operation::{Fence, OperationKind, Outcome, Reason, Step, StepResult};
use crate::redis::{RedisLoss, RedisMode};
use crate::state::Verdict;
use crate::state::outage::Outage;
use crate::state::owner::Owner;
use crate::state::provider_call::{ProviderCall, ProviderCallOutcome};
use crate::state::trial::Trial;
use crate::time::WallTime;
use std::net::IpAddr;

/// One change of the state. A command may produce several events, which share its revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// There is a new specification.
    SpecApplied {
        /// The requester.
        by: String,
    },
    /// A second entrance closed or opened.
    EntranceChanged {
        ip: FloatingIpName,
        is_open: bool,
        /// The reason, in one line.
        why: String,
    },
    /// A route with `primary_only` has a new writer.
    WriterChanged {
        route: RouteName,
        upstream: UpstreamName,
        /// Whether the server gets connections. Before that, the other servers lose their clients.
        is_active: bool,
    },
    /// All HTTP clients now use the upstreams of another site.
    ApplicationMoved {
        to: SiteName,
        /// The reason, in one line.
        why: String,
    },
    /// A trial of a specification began or ended.
    TrialChanged(Trial),
    /// An outage has lasted for a while, or has ended.
    OutageRecorded(Outage),
    /// The TLS session ticket key was rotated.
    TicketKeyRotated,
    /// A certificate was withdrawn.
    CertificateWithdrawn {
        serial: CertificateSerial,
        /// The operator who withdrew the certificate.
        by: String,
        reason: String,
    },
    /// The cluster has a new server certificate.
    CertificateIssued {
        hosts: HostNames,
        /// The serial number.
        serial: String,
        /// End of validity.
        expires: WallTime,
    },
    /// An attempt to get a server certificate failed.
    CertificateOrderFailed {
        hosts: HostNames,
        /// The error, with its remedy.
        error: String,
    },
    /// The order or the schedule of a server certificate changed.
    CertificateUpdated {
        hosts: HostNames,
        /// The new status in a few words.
        status: String,
    },
    /// The host name of a dynamic upstream has other addresses.
    UpstreamResolved {
        /// The dynamic upstream.
        upstream: UpstreamName,
        addresses: Vec<IpAddr>,
    },
    /// A node was added or changed.
    NodePut(NodeId),
    /// A node was removed permanently.
    NodeRetired(NodeId),
    /// The cluster uses a newer encoding.
    FormatRaised(Format),
    /// The cluster's time was set to the leader's clock.
    ClockCorrected {
        /// The former time.
        from: WallTime,
        /// The new time.
        to: WallTime,
    },
    /// A node started with a new incarnation.
    NodeStarted {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// The verdict on an upstream changed.
    VerdictChanged {
        upstream: UpstreamName,
        /// The previous verdict.
        from: Verdict,
        /// The new verdict, which may be draining.
        to: Verdict,
        /// One line for each observer.
        evidence: Vec<String>,
    },
    /// A move began.
    OperationBegan {
        ip: FloatingIpName,
        operation: OperationId,
        /// The kind of move.
        kind: OperationKind,
        /// The reason for the move.
        reason: Reason,
        /// The node that will own the address.
        target: NodeId,
        /// The observations behind the decision.
        evidence: Vec<String>,
    },
    /// The target of a move changed.
    Retargeted {
        ip: FloatingIpName,
        operation: OperationId,
        target: NodeId,
    },
    /// A step began.
    StepStarted {
        ip: FloatingIpName,
        operation: OperationId,
        step: Step,
    },
    /// A step ended.
    StepFinished {
        ip: FloatingIpName,
        operation: OperationId,
        step: Step,
        result: StepResult,
        /// One line of detail.
        detail: String,
    },
    /// The old owner can no longer act.
    Fenced {
        ip: FloatingIpName,
        operation: OperationId,
        /// The fenced token.
        token: Option<Token>,
        /// How the old owner was fenced.
        fence: Fence,
    },
    /// An address has a new owner.
    OwnerChanged { ip: FloatingIpName, owner: Owner },
    /// A move ended.
    OperationEnded {
        ip: FloatingIpName,
        operation: OperationId,
        /// The operation's outcome.
        outcome: Outcome,
    },
    /// Automatic moves stopped.
    Paused {
        /// Time at which the pause expires.
        until: WallTime,
        /// The requester.
        by: String,
        /// The reason for the pause.
        reason: String,
    },
    /// Automatic moves may happen again.
    Resumed {
        /// Whether the pause expired.
        expired: bool,
        /// The requester.
        by: String,
    },
    /// The breaker was closed manually.
    BreakerReset {
        /// The requester.
        by: String,
    },
    /// A forced recovery took place.
    GenerationRaised {
        generation: Generation,
        /// The operator's statement: the lost machines, and any attestation.
        statement: String,
    },
    /// An upstream announces another address.
    AnnouncedChanged {
        upstream: UpstreamName,
        address: IpAddr,
        /// The session token under which it was derived.
        token: SessionToken,
    },
    /// A room was placed.
    RoomPinned {
        room: RoomKey,
        upstream: UpstreamName,
        /// The session token of the write.
        token: SessionToken,
    },
    /// Unused rooms were removed.
    RoomsExpired {
        /// Number of rooms.
        count: u32,
    },
    /// A node was ordered to call a provider.
    ProviderCallSent {
        ip: FloatingIpName,
        call: ProviderCall,
    },
    /// A provider call was recalled, and may no longer start.
    ProviderCallRecalled {
        ip: FloatingIpName,
        call: ProviderCallId,
    },
    ProviderCallEnded {
        ip: FloatingIpName,
        call: ProviderCallId,
        end: ProviderCallOutcome,
    },
    /// A drill begins on this cluster.
    DrillBegan {
        drill: DrillId,
        /// The scenario's name.
        name: String,
        /// The requester.
        by: String,
        /// The node that runs the drill.
        runner: NodeId,
        /// The drill's deadline.
        until: WallTime,
    },
    /// An operator requested that the drill stop.
    DrillStopped {
        drill: DrillId,
        /// The requester.
        by: String,
        /// The reason for the stop.
        reason: String,
    },
    /// A drill is over.
    DrillEnded {
        drill: DrillId,
        /// The scenario's name.
        name: String,
        outcome: DrillOutcome,
    },
    /// A switch of the primary Redis began. Endpoints may no longer use the primary.
    RedisGivenUp {
        /// The node of the next primary; `None` selects the server with the most data.
        to: Option<NodeId>,
        /// The reason for the switch.
        why: String,
    },
    /// Endpoints can no longer use the old primary Redis.
    RedisFenced {
        /// The fenced token.
        token: PrimaryToken,
    },
    /// A Redis server was appointed primary.
    RedisAppointed {
        /// The node on whose host the server runs.
        node: NodeId,
        /// The token under which endpoints use the primary.
        token: PrimaryToken,
        /// Whether writes wait for a replica.
        mode: RedisMode,
        /// The possible data loss.
        loss: Option<RedisLoss>,
    },
    /// The write mode of the primary Redis changed.
    RedisModeSet { mode: RedisMode },
}

impl Event {
    /// Returns the floating IP that the event is about.
    pub const fn floating_ip(&self) -> Option<&FloatingIpName> {
        match self {
            Self::OperationBegan { ip, .. }
            | Self::Retargeted { ip, .. }
            | Self::StepStarted { ip, .. }
            | Self::StepFinished { ip, .. }
            | Self::Fenced { ip, .. }
            | Self::OwnerChanged { ip, .. }
            | Self::OperationEnded { ip, .. }
            | Self::ProviderCallSent { ip, .. }
            | Self::ProviderCallRecalled { ip, .. }
            | Self::ProviderCallEnded { ip, .. }
            | Self::EntranceChanged { ip, .. }
            | Self::OutageRecorded(Outage { ip, .. }) => Some(ip),
            _ => None,
        }
    }
}

/// Describes an event of the managed Redis in one line for operators; `None` for other events.
pub fn describe_redis(event: &Event, name: impl Fn(NodeId) -> String) -> Option<String> {
    Some(match event {
        Event::RedisGivenUp { to: Some(to), why } => {
            format!("the primary Redis is moving to {}: {why}", name(*to))
        }
        Event::RedisGivenUp { to: None, why } => {
            format!("the primary Redis is being replaced: {why}")
        }
        Event::RedisFenced { token } => {
            format!("the primary Redis of {token} is not in use any more")
        }
        Event::RedisAppointed {
            node, mode, loss, ..
        } => {
            let loss = loss.map_or_else(String::new, |loss| format!("; it may lack {loss}"));
            let replica = match mode {
                RedisMode::Paired | RedisMode::Followed => "with a replica",
                RedisMode::Solo => "without a replica",
            };
            format!(
                "the Redis beside {} is primary, {replica}{loss}",
                name(*node)
            )
        }
        Event::RedisModeSet {
            mode: RedisMode::Paired,
        } => "Redis accepts writes with a replica only".to_owned(),
        Event::RedisModeSet {
            mode: RedisMode::Solo,
        } => "Redis accepts writes without a replica".to_owned(),
        Event::RedisModeSet {
            mode: RedisMode::Followed,
        } => "Redis has a replica, and may go on without it during the long lease".to_owned(),
        _ => return None,
    })
}
