//! The commands: the only way in which the replicated state changes.

use crate::acme::AcmeCommand;
use crate::certificates::CertificateSerial;
use crate::drill::DrillOutcome;
use crate::format::Format;
use crate::ids::{
    DrillId, FloatingIpName, Generation, Incarnation, NodeId, OperationId, ProviderCallId,
    Revision, RoomKey, RouteName, SessionToken, SiteName, Token, UpstreamName,
};
use crate::operation::{Fence, OperationKind, Outcome, Reason, SafetyRule, Step, StepResult};
use crate::redis::RedisCommand;
use crate::request::{Precondition, RequestId};
use crate::spec::{ClusterSpec, NodeSpec};
use crate::state::Verdict;
use crate::state::long_lease::LongLeaseChange;
use crate::state::outage::Outage;
use crate::state::provider_call::ProviderCallOutcome;
use crate::state::ticket_keys::TicketSecret;
use crate::time::WallTime;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// One log entry: a command with its metadata.
#[derive(Debug, Clone, PartialEq)]
pub struct Proposal {
    /// The leader's wall clock at the time of the proposal.
    pub at: WallTime,
    /// The proposer: `controller`, `node NAME`, or a person's certificate name.
    pub by: String,
    /// The caller's request id, for commands from the API.
    pub request: Option<RequestId>,
    /// Refuse unless the state is at this revision.
    pub expected_revision: Option<Revision>,
    /// Refuse unless these objects are at their revisions.
    pub preconditions: Vec<Precondition>,
    pub command: Command,
}

/// Proposer name of the controller.
const CONTROLLER: &str = "controller";

/// Returns the proposer name of a node.
pub fn node_as_author(name: impl std::fmt::Display) -> String {
    format!("node {name}")
}

impl Proposal {
    pub fn by_controller(at: WallTime, command: Command) -> Self {
        Self {
            at,
            by: CONTROLLER.to_owned(),
            request: None,
            expected_revision: None,
            preconditions: Vec::new(),
            command,
        }
    }

    /// Whether the controller proposed the command.
    pub fn is_by_controller(&self) -> bool {
        self.by == CONTROLLER
    }

    /// Whether the proposal carries the leader's clock. Session store proposals can come from any
    /// node: see [`State::wall`](crate::State::wall).
    pub(crate) fn moves_clock(&self) -> bool {
        let of_sessions = matches!(
            self.command,
            Command::PinRoom { .. } | Command::TouchRooms { .. } | Command::ExpireRooms { .. }
        );
        // A correction sets the clock itself, and a repeated one must not restore the former time.
        let corrects = matches!(self.command, Command::CorrectClock { .. });
        !corrects && (self.is_by_controller() || !of_sessions)
    }
}

/// A change to the replicated state.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Replaces the specification. It was validated before it was proposed.
    ApplySpec { spec: Arc<ClusterSpec> },
    /// Adds a node to the specification, or changes one.
    PutNode { node: NodeSpec },
    /// Removes a node permanently. Its id is never reused.
    RetireNode { node: NodeId },
    /// Like `RetireNode`, after a forced recovery or a restore. The node is lost in any case, so the
    /// remaining specification is not validated.
    RetireLostNode { node: NodeId },
    /// Lets the cluster use a newer encoding.
    RaiseFormat {
        /// The encoding.
        format: Format,
    },
    /// Records a node's current incarnation.
    RecordIncarnation {
        node: NodeId,
        incarnation: Incarnation,
        /// The newest format that the node reads.
        format_max: Format,
        /// The program's version.
        version: String,
    },
    /// Records new verdicts.
    SetVerdicts {
        /// For each upstream the health (never `Draining`) and the evidence.
        verdicts: Vec<NewVerdict>,
    },
    /// Starts or stops draining an upstream.
    SetDrain {
        upstream: UpstreamName,
        /// Whether to drain the upstream.
        draining: bool,
        /// Time by which the upstream should be empty.
        deadline: Option<WallTime>,
    },
    /// Begins a move. From its fence step on, the old owner gets no more grants.
    BeginOperation {
        ip: FloatingIpName,
        /// The kind of move.
        kind: OperationKind,
        /// The reason for the move.
        reason: Reason,
        /// The observations behind the decision.
        evidence: Vec<String>,
        /// The token to revoke. The command is rejected if the owner's token differs.
        from: Option<Token>,
        /// The node that will own the address.
        target: NodeId,
        target_incarnation: Incarnation,
        /// Safety rules overridden by name.
        overrides: Vec<SafetyRule>,
        /// Time from the start of the outage to the decision. See
        /// [`Operation::detection`](crate::Operation::detection).
        detection: Duration,
        /// See [`Operation::is_attempt`](crate::Operation::is_attempt).
        is_attempt: bool,
    },
    /// Records the start of a step.
    StartStep {
        ip: FloatingIpName,
        operation: OperationId,
        step: Step,
    },
    /// Records the end of a step other than `Fence` and `Move`.
    FinishStep {
        ip: FloatingIpName,
        operation: OperationId,
        step: Step,
        result: StepResult,
        /// One line of detail.
        detail: String,
    },
    /// Records that the old owner can no longer act.
    CompleteFence {
        ip: FloatingIpName,
        operation: OperationId,
        /// How the old owner was fenced.
        fence: Fence,
        /// One line of detail.
        detail: String,
    },
    /// Gives the target the next token. Refused unless the fence is complete.
    Assign {
        ip: FloatingIpName,
        operation: OperationId,
    },
    /// Changes the target before the token is issued.
    Retarget {
        ip: FloatingIpName,
        operation: OperationId,
        target: NodeId,
        target_incarnation: Incarnation,
        /// The reason for the change.
        detail: String,
    },
    /// Ends an operation whose target holds the address.
    CloseOperation {
        ip: FloatingIpName,
        operation: OperationId,
        /// The operation's outcome.
        outcome: Outcome,
    },
    /// Aborts an operation. Rejected once the target has the token.
    AbortOperation {
        ip: FloatingIpName,
        operation: OperationId,
        /// The reason for the abort.
        detail: String,
    },
    /// Stops automatic moves until a point in time.
    Pause {
        /// Time at which the pause expires.
        until: WallTime,
        /// The reason for the pause.
        reason: String,
    },
    /// Ends a pause.
    Resume {
        /// Whether the pause expired.
        expired: bool,
    },
    /// Forgets the automatic failovers that opened the breaker, and the moves that have failed.
    ResetBreaker,
    /// The first command after a forced recovery.
    RaiseGeneration {
        generation: Generation,
        /// The operator's statement: the lost machines, and any attestation.
        statement: String,
    },
    /// Records the addresses that upstreams were observed to announce.
    RecordAnnounced {
        /// The node that read the addresses back.
        by: NodeId,
        /// Each upstream, its address, and the session token under which it was derived.
        announced: Vec<(UpstreamName, IpAddr, SessionToken)>,
    },
    /// Places a room in the embedded store, if the room is unplaced or is on the upstream
    /// `replace`.
    PinRoom {
        room: RoomKey,
        /// The upstream for the room.
        upstream: UpstreamName,
        /// The placement that may be overwritten (a failed upstream).
        replace: Option<UpstreamName>,
        /// The placing node's session token; refused if the store has seen a newer one.
        token: SessionToken,
    },
    /// Confirms rooms that are in use.
    TouchRooms {
        rooms: Vec<RoomKey>,
        /// The placing node's session token.
        token: SessionToken,
    },
    /// Removes rooms that were unused for the configured time.
    ExpireRooms {
        /// Rooms last touched before this time expire.
        before: WallTime,
    },
    /// Orders a node to call the provider. Rejected while another provider call for the address is
    /// in progress.
    SendProviderCall {
        ip: FloatingIpName,
        /// The node that makes the call.
        by: NodeId,
        /// That node's incarnation.
        incarnation: Incarnation,
        /// The owner's token. The command is rejected if the token has changed.
        token: Token,
        /// The node to route the address to, which must be the owner.
        to: NodeId,
        /// Timeout of the call.
        timeout: Duration,
    },
    /// Recalls a provider call: if it has not started yet, it must not start.
    RecallProviderCall {
        ip: FloatingIpName,
        call: ProviderCallId,
    },
    /// Records the end of a provider call.
    EndProviderCall {
        ip: FloatingIpName,
        call: ProviderCallId,
        end: ProviderCallOutcome,
    },
    /// Begins a drill on this cluster. Rejected while a drill would interfere with other work.
    BeginDrill {
        /// The scenario's name.
        name: String,
        /// The requester. It is a separate field because the runner is the proposer.
        by: String,
        /// The node that runs the drill.
        runner: NodeId,
        /// The runner's incarnation.
        incarnation: Incarnation,
        /// The drill's deadline.
        until: WallTime,
    },
    /// Asks the runner to end the drill.
    StopDrill {
        drill: DrillId,
        /// The reason for the stop.
        reason: String,
    },
    /// Records the end of the drill.
    EndDrill {
        drill: DrillId,
        outcome: DrillOutcome,
        /// The report as JSON; empty if there is none.
        summary: String,
    },
    /// Rotates the secret from which TLS session ticket keys derive. Has no effect before the
    /// rotation is due.
    RotateTicketKey { secret: TicketSecret },
    /// Withdraws a certificate before it expires.
    WithdrawCertificate {
        serial: CertificateSerial,
        /// Reason for the withdrawal.
        reason: String,
    },
    /// Changes the state of the managed Redis.
    Redis(RedisCommand),
    /// Changes the state of automatic HTTPS.
    Acme(AcmeCommand),
    /// Records the addresses of a dynamic upstream's host name.
    SetUpstreamAddresses {
        /// The dynamic upstream.
        upstream: UpstreamName,
        addresses: BTreeSet<IpAddr>,
    },
    /// Sets the cluster's time, which was [`Proposal::at`] at that moment. Running timers keep
    /// their length.
    CorrectClock {
        /// Number of corrections before this one. The command has no effect at another count, so a
        /// retry is safe.
        after: u64,
        /// The new time.
        to: WallTime,
    },
    /// Records the start or the end of outages.
    RecordOutages { outages: Vec<Outage> },
    /// Replaces the specification, and begins a trial of this length.
    TrySpec {
        spec: Arc<ClusterSpec>,
        duration: Duration,
        /// Whether the change stays only if an operator confirms it.
        needs_confirmation: bool,
    },
    /// Ends the running trial for an operator, and keeps its change.
    ConfirmTrial {
        /// The revision at which it began.
        trial: Revision,
    },
    /// Chooses the one server of a route with `primary_only`. The others lose their clients.
    ChooseWriter {
        route: RouteName,
        upstream: UpstreamName,
    },
    /// Lets a chosen writer get connections.
    ActivateWriter {
        route: RouteName,
        /// The revision of the choice. The command has no effect on another choice.
        chosen: Revision,
    },
    /// Makes a second entrance refuse its clients.
    CloseEntrance {
        ip: FloatingIpName,
        /// The reason, in one line.
        why: String,
        /// Whether an operator orders it.
        is_manual: bool,
        /// Whether the open connections continue.
        keeps_connections: bool,
    },
    /// Ends the closure of a second entrance.
    OpenEntrance {
        ip: FloatingIpName,
        /// The reason, in one line.
        why: String,
    },
    /// Ends a trial. It has no effect unless that trial still runs.
    EndTrial {
        /// The revision at which it began.
        trial: Revision,
        /// How the service failed. The former specification then returns.
        failure: Option<String>,
    },
    /// Records that the longer leases of earlier specifications have expired, so that no new leader
    /// waits for them. It has no effect after a later change of the specification.
    ForgetLongerLeases {
        /// The [`State::spec_changed`](crate::State::spec_changed) that the leader saw.
        spec_changed: Revision,
    },
    /// Records how a move of an address to a node has ended.
    RecordMoveResult {
        ip: FloatingIpName,
        node: NodeId,
        /// The time until the clients arrived. `None` keeps an earlier measurement.
        took: Option<Duration>,
        /// Why the clients did not arrive; `None` if they did.
        failure: Option<String>,
    },
    /// Marks the results of a spare address as outdated, so that it visits every candidate again.
    RequestRehearsal { spare: FloatingIpName },
    /// Sends all HTTP clients to the upstreams of another site.
    MoveApplication {
        to: SiteName,
        /// The reason, in one line.
        why: String,
    },
    /// Grants or ends the long lease of an address.
    ChangeLongLease {
        ip: FloatingIpName,
        change: LongLeaseChange,
    },
    /// Records an operator's word that these hosts are powered off, which ends their long leases.
    AttestPowerOff { nodes: BTreeSet<NodeId> },
}

/// A verdict to record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewVerdict {
    pub upstream: UpstreamName,
    /// Its health; never `Draining`.
    pub health: Verdict,
    /// One line for each observer.
    pub evidence: Vec<String>,
}

impl Command {
    /// Returns a command that has no effect, and that every format can hold.
    pub const fn noop() -> Self {
        // No room was touched before time 0, so none expires.
        Self::ExpireRooms {
            before: WallTime(0),
        }
    }

    /// Returns the format that a cluster must have reached for this command. It is
    /// [`Format::FIRST`] for all that the previous release can read.
    pub fn required_format(&self) -> Format {
        match self {
            // A member with an older program must stop at this entry. If it went on, it might
            // reject the command, and its state would diverge.
            Self::RaiseFormat { format } => *format,
            Self::MoveApplication { .. }
            | Self::ChangeLongLease { .. }
            | Self::AttestPowerOff { .. }
            | Self::Redis(
                RedisCommand::SetBarrier { .. }
                | RedisCommand::Appoint {
                    barrier: Some(_), ..
                },
            ) => Format::NEWEST,
            Self::ApplySpec { spec } | Self::TrySpec { spec, .. } if spec.needs_newest_format() => {
                Format::NEWEST
            }
            _ => Format::FIRST,
        }
    }

    /// Whether a cluster may need this command to leave a format that this program only replays.
    pub fn leads_to_raise(&self) -> bool {
        let concerns_members = matches!(
            self,
            Self::RaiseFormat { .. }
                | Self::RecordIncarnation { .. }
                | Self::RaiseGeneration { .. }
                | Self::RetireNode { .. }
                | Self::RetireLostNode { .. }
        );
        concerns_members || *self == Self::noop()
    }
}
