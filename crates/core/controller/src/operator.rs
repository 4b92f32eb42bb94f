//! Operator requests to the controller, and their responses.

use crate::moves::rule_result::RuleResult;
use std::time::Duration;
use twinsite_model::spec::NodeSpec;
use twinsite_model::{
    CertificateSerial, Command, FloatingIpName, Incarnation, MoveRequest, NodeId, OperationId,
    Precondition, Refusal, RequestId, Revision, SiteName, UpstreamName,
};

/// An operator's request with its metadata.
#[derive(Debug, Clone, PartialEq)]
pub struct OperatorRequest {
    /// The name in the operator's certificate.
    pub by: String,
    /// The caller's request ID, used to detect a retry.
    pub request: Option<RequestId>,
    /// Refuse unless the state is at this revision.
    pub expected_revision: Option<Revision>,
    /// Refuse unless these objects are at their revisions.
    pub preconditions: Vec<Precondition>,
    pub action: OperatorAction,
}

/// An action that an operator can request.
#[derive(Debug, Clone, PartialEq)]
pub enum OperatorAction {
    /// Propose a command that needs neither the leader's clock nor its observations.
    Propose(Command),
    /// Move a floating IP.
    Move(MoveRequest),
    /// Abort the running move of an address.
    Abort {
        ip: FloatingIpName,
        /// The reason for the abort.
        detail: String,
    },
    /// Confirm that these hosts are powered off, so that no successor waits for their long leases.
    AttestPowerOff(Vec<twinsite_model::NodeName>),
    /// Make the spare of this address, or this spare, visit every candidate.
    Rehearse(FloatingIpName),
    /// Stop automatic moves for a while.
    Pause {
        /// Length of the pause; `None` selects the policy's default.
        duration: Option<Duration>,
        /// The reason for the pause.
        reason: String,
    },
    /// Begin or end the draining of an upstream.
    SetDrain {
        upstream: UpstreamName,
        /// Whether the upstream should drain.
        draining: bool,
        /// Time within which the drain should finish.
        timeout: Option<Duration>,
    },
    /// Add or change a node of the specification.
    PutNode(NodeSpec),
    /// Remove a node, unless the cluster would lose its quorum.
    RemoveNode(NodeId),
    /// Withdraw a certificate, unless the cluster would lose its quorum.
    WithdrawCertificate {
        serial: CertificateSerial,
        /// The reason for the withdrawal.
        reason: String,
        /// Whether the leader uses the certificate now. Its last report may be older than a
        /// renewal.
        is_used_by_leader: bool,
    },
    /// Wait until each node is heard or silent. A query that needs all
    /// reports sends this first.
    AwaitReports,
    /// Make another server of the managed Redis primary.
    SwitchRedis {
        /// The node that hosts the new primary.
        to: NodeId,
        /// The reason for the switch.
        why: String,
    },
    /// Begin a drill that a node runs on behalf of an operator.
    BeginDrill {
        /// The scenario's name.
        name: String,
        /// The operator.
        person: String,
        /// The node that runs it.
        runner: NodeId,
        /// The runner's incarnation.
        incarnation: Incarnation,
        /// Maximum duration of the drill.
        timeout: Duration,
    },
    /// Request that the running drill stops.
    StopDrill {
        /// The reason for the stop.
        reason: String,
    },
}

/// Result of a successful request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperatorAnswer {
    /// The request changed the state.
    Done { revision: Revision },
    /// The state was already as requested.
    Unchanged {
        /// The revision of the state.
        revision: Revision,
    },
    /// The same request was carried out before.
    Repeated {
        /// The revision at which it was carried out.
        revision: Revision,
    },
    /// A move began; follow the operation.
    Began {
        operation: OperationId,
        /// The revision of the state.
        revision: Revision,
    },
}

/// Reason why a request was not carried out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OperatorRefusal {
    /// Another node leads.
    #[error("this node is not the leader")]
    NotLeader,
    /// There is no specification yet.
    #[error("the cluster has no specification yet")]
    NoSpec,
    /// No such address.
    #[error("there is no floating IP `{0}`")]
    UnknownFloatingIp(FloatingIpName),
    /// No such node in the specification.
    #[error("there is no node {0}")]
    UnknownNode(NodeId),
    /// No such site, or it may not own the address.
    #[error("site `{0}` may not own this address")]
    UnknownSite(SiteName),
    /// The address is a host's own.
    #[error(
        "`{0}` is a host's own address, and never moves; `twinsite switchover --to SITE \
         --empty` closes it"
    )]
    Fixed(FloatingIpName),
    /// Only the cluster moves a spare.
    #[error("`{0}` is a spare, which the cluster moves by itself; `twinsite rehearse` starts that")]
    Spare(FloatingIpName),
    /// The address has no spare.
    #[error(
        "`{0}` has no spare address; add a [[floating_ip]] with `spare_of = \"{0}\"` to \
         cluster.toml"
    )]
    NoSpare(FloatingIpName),
    /// No rehearsal can begin now, for this reason.
    #[error("no rehearsal can begin now: {0}; try again later")]
    CannotRehearse(String),
    /// The address is being moved already.
    #[error("operation {0} is moving this address already; follow it, or abort it")]
    OperationRunning(OperationId),
    /// A decision about the address is waiting to be committed.
    #[error("a decision about `{0}` is being committed; try again in a moment")]
    Deciding(FloatingIpName),
    /// The address has no running move.
    #[error("no operation is moving `{0}`")]
    NoOperation(FloatingIpName),
    /// The target holds the address already.
    #[error("node {0} owns this address already")]
    AlreadyOwner(NodeId),
    /// No node can take the address.
    #[error("no node can take this address: {}", .0.join("; "))]
    NoCandidate(
        /// One line for each node that cannot.
        Vec<String>,
    ),
    /// The owner is not reporting, so it cannot drain for a planned move.
    #[error("the owner, node {0}, is not reporting, so it cannot drain: use failover")]
    OwnerNotHeard(NodeId),
    /// Safety rules forbid it.
    #[error("forbidden by {}; name a rule to override it", failing(.0))]
    RulesFailed(
        /// The results of all evaluated rules, including the failing ones.
        Vec<RuleResult>,
    ),
    /// Forced moves only follow a forced recovery: the owner's token must be of an older
    /// generation.
    #[error(
        "the owner's token belongs to the current generation: use failover instead of a forced move"
    )]
    NotRecovered,
    /// A node that was attested to be powered off is still reporting.
    #[error("node {0} is still reporting, so it is not switched off")]
    AttestedNodeHeard(NodeId),
    /// An attestation would end no long lease.
    #[error(
        "no successor waits for just these nodes; `twinsite status` shows the command if one waits"
    )]
    NoLongLease,
    /// No drill runs.
    #[error("no drill runs")]
    NoDrill,
    /// A drill requires a cluster without alarms.
    #[error(
        "no drill can start: the cluster has alarms ({}); `twinsite status` shows them",
        .0.join(", ")
    )]
    Unwell(
        /// The names of the alarms.
        Vec<&'static str>,
    ),
    /// The server could not take over from the primary Redis without a loss.
    #[error(
        "the Redis beside {node} cannot become primary now: {why}; `twinsite redis show` shows \
         when it can"
    )]
    RedisNotReady {
        /// The name of its node.
        node: String,
        why: &'static str,
    },
    /// The node with this name is the only voter.
    #[error("{0} cannot be removed: it is the last node that votes")]
    LastVoter(String),
    /// Too few of the remaining voters are heard.
    #[error(
        "{node} cannot be removed: the cluster would lose its quorum. Of the {} voters that \
         remain, {needed} are needed, and heard are: {}. Not heard: {}; bring them back, or \
         remove them first",
        .heard.len() + .silent.len(),
        list_or_none(.heard),
        list_or_none(.silent)
    )]
    RemovalEndsQuorum {
        node: String,
        heard: Vec<String>,
        silent: Vec<String>,
        /// The size of the remaining voters' quorum.
        needed: usize,
    },
    /// The node with this name uses the certificate, and the quorum needs its vote.
    #[error(
        "the certificate of {0} cannot be withdrawn: the quorum needs its vote; `twinsite \
         members remove` the voters that are not heard, and then {0}"
    )]
    WithdrawalEndsQuorum(String),
    /// The request needs reports that the new leader has not received yet. Clients repeat the
    /// request.
    #[error("the leader is new and has not received all reports yet; try again in a moment")]
    LeaderYoung,
    /// The model refused the command.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The command was not applied; retry it.
    #[error("the command was not applied; try again")]
    NotDone,
    /// The command may or may not have been applied. Check the state, or retry with the same
    /// request ID.
    #[error(
        "it is unknown whether the command was applied: check the state, or repeat the command \
         with the same request id"
    )]
    OutcomeUnknown,
}

impl OperatorRefusal {
    /// Returns the message with the name of each node in place of its number.
    pub fn with_names(&self, state: &twinsite_model::State) -> String {
        match self {
            Self::UnknownNode(node)
            | Self::AlreadyOwner(node)
            | Self::OwnerNotHeard(node)
            | Self::AttestedNodeHeard(node) => {
                self.to_string()
                    .replacen(&format!("node {node}"), &state.node_name(*node), 1)
            }
            Self::Refused(refusal) => refusal.with_names(|node| state.node_name(node)),
            _ => self.to_string(),
        }
    }
}

impl OperatorRefusal {
    /// Whether the unchanged request may succeed later, or at the leader.
    pub fn retryable(&self) -> bool {
        match self {
            Self::NotLeader
            | Self::NoSpec
            | Self::OperationRunning(_)
            | Self::Deciding(_)
            | Self::NoCandidate(_)
            | Self::OwnerNotHeard(_)
            | Self::RulesFailed(_)
            | Self::Unwell(_)
            | Self::CannotRehearse(_)
            | Self::RedisNotReady { .. }
            | Self::RemovalEndsQuorum { .. }
            | Self::WithdrawalEndsQuorum(_)
            | Self::LeaderYoung
            | Self::NotDone
            | Self::OutcomeUnknown => true,
            Self::UnknownFloatingIp(_)
            | Self::UnknownNode(_)
            | Self::UnknownSite(_)
            | Self::Fixed(_)
            | Self::Spare(_)
            | Self::NoSpare(_)
            | Self::NoOperation(_)
            | Self::AlreadyOwner(_)
            | Self::NotRecovered
            | Self::AttestedNodeHeard(_)
            | Self::NoLongLease
            | Self::NoDrill
            | Self::LastVoter(_)
            | Self::Refused(_) => false,
        }
    }
}

fn list_or_none(names: &[String]) -> String {
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}

fn failing(results: &[RuleResult]) -> String {
    let failing = results.iter().filter(|result| !result.holds());
    failing
        .map(|result| format!("{} ({})", result.rule.as_str(), result.detail))
        .collect::<Vec<_>>()
        .join(", ")
}
