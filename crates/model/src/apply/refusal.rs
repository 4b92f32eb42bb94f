//! Reasons for which the state rejects a command.

use super::drills::DrillBlock;
use crate::certificates::WITHDRAWN_MAX;
use crate::format::Format;
use crate::ids::{
    DrillId, ErrandId, FloatingIpName, NodeId, NodeName, OperationId, Revision, Token, UpstreamName,
};
use crate::operation::Step;
use crate::spec::HumanDuration;
use crate::spec::validate::Finding;
use crate::state::AHEAD_MAX;

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The caller expected another revision.
    #[error("the state is at revision {actual}, not at {expected}: look again, then repeat")]
    RevisionMismatch {
        /// What the caller expected.
        expected: Revision,
        /// What it is.
        actual: Revision,
    },
    /// There is no specification yet.
    #[error("the cluster has no specification yet")]
    NoSpec,
    /// No such upstream.
    #[error("there is no upstream `{0}`")]
    UnknownUpstream(UpstreamName),
    /// No such node, or its life has not been recorded.
    #[error("there is no live node {0}")]
    UnknownNode(NodeId),
    /// The id belonged to a node that is gone.
    #[error("node id {0} belonged to a node that was removed: take a new one")]
    RetiredNode(NodeId),
    /// The id belongs to another member.
    #[error("id {id} is {name}: give the new node an id that was never used")]
    NodeIdInUse {
        /// The id.
        id: NodeId,
        /// Name of the member that has it.
        name: NodeName,
    },
    /// No more withdrawals can be kept.
    #[error("{max} certificates are withdrawn already: found the cluster anew, with a new authority", max = WITHDRAWN_MAX)]
    TooManyWithdrawn,
    /// No such floating IP.
    #[error("there is no floating IP `{0}`")]
    UnknownFloatingIp(FloatingIpName),
    /// The address is being moved already.
    #[error("operation {0} is moving this address already")]
    OperationRunning(OperationId),
    /// No such operation is running.
    #[error("operation {0} is not running")]
    NoSuchOperation(OperationId),
    /// The journal is not at that step.
    #[error("operation {operation} is not at step {step}")]
    WrongStep {
        /// The operation.
        operation: OperationId,
        /// The step.
        step: Step,
    },
    /// The fence is not complete.
    #[error("operation {0} has not fenced the old owner")]
    NotFenced(OperationId),
    /// The token was given; there is no way back.
    #[error("operation {0} has given the address to its target: it can only go forward")]
    TooLateToAbort(OperationId),
    /// The owner has another token than the caller thought.
    #[error("the owner's token is not {given:?} (it is {current:?})")]
    OwnerChanged {
        /// What the caller thought.
        given: Option<Token>,
        /// What it is.
        current: Option<Token>,
    },
    /// As many automatic failovers have begun as the policy allows.
    #[error("{counted} automatic failovers began within {window}, which is as many as the policy allows")]
    BreakerOpen {
        /// How many.
        counted: usize,
        /// The policy's window.
        window: HumanDuration,
    },
    /// An errand for the address is under way.
    #[error("errand {0} at the provider is under way already")]
    ErrandUnderWay(ErrandId),
    /// No such errand is under way.
    #[error("errand {0} is not under way")]
    NoSuchErrand(ErrandId),
    /// The errand was not recalled, so it may begin at any time.
    #[error("errand {0} stands: it was not recalled")]
    ErrandStands(ErrandId),
    /// The writer missed a change of owner.
    #[error("token {given} is older than {seen}")]
    StaleToken {
        /// The writer's.
        given: Token,
        /// The newest seen.
        seen: Token,
    },
    /// The embedded store is full.
    #[error("the embedded session store is full")]
    SessionsFull,
    /// The generation can only grow.
    #[error("the generation can only grow")]
    GenerationNotNewer,
    /// Not every member reads this format.
    #[error("not every member reads format {}", .0.0)]
    FormatUnsupported(Format),
    /// The command needs a newer format than the cluster has agreed on.
    #[error("the cluster has agreed on an older format than this command needs ({})", .0.0)]
    FormatTooNew(Format),
    /// The node does not read what the cluster writes.
    #[error("node {node} reads format {} at most, and the cluster uses {}: upgrade it", reads.0, used.0)]
    FormatTooOld {
        /// The node.
        node: NodeId,
        /// The newest format that it reads.
        reads: Format,
        /// The format that the cluster uses.
        used: Format,
    },
    /// The specification belongs to another cluster.
    #[error("the specification is for another cluster")]
    OtherCluster,
    /// A point in time is too far ahead.
    #[error("it would end more than {} from now: choose a shorter time", HumanDuration(AHEAD_MAX))]
    TooFarAhead,
    /// A drill runs already.
    #[error("drill {0} runs already: wait for its end, or abort it")]
    DrillRunning(DrillId),
    /// No such drill runs.
    #[error("drill {0} does not run")]
    NoSuchDrill(DrillId),
    /// Drills are not allowed now.
    #[error("no drill may begin: {0}")]
    DrillBlocked(DrillBlock),
    /// A text about a drill is too long.
    #[error("{what} has {bytes} bytes, at most {max} are allowed")]
    DrillTextTooLong {
        /// Which text.
        what: &'static str,
        /// How long it is.
        bytes: usize,
        /// How long it may be.
        max: usize,
    },
    /// A floating IP is taken away or changed while somebody may still answer for it.
    #[error(
        "floating IP `{0}` is, or was until a moment ago, held by a node: to change it or to give its address to \
         another, apply a specification without it first; when nobody holds it any more, apply the one that has it \
         as it shall be"
    )]
    FloatingIpHeld(FloatingIpName),
    /// An address is moved and taken away at once.
    #[error(
        "operation {operation} is moving floating IP `{ip}`: wait for its end, or abort it, then apply again"
    )]
    FloatingIpMoving {
        /// The address.
        ip: FloatingIpName,
        /// The operation.
        operation: OperationId,
    },
    /// The specification leaves out a node that is a member.
    #[error(
        "the specification leaves out node {0}, which is a member: add it to the file, or take the node out for good \
         with `members remove`, then apply again"
    )]
    NodeMissing(NodeId),
    /// A node that has a vote would lose it and stay, or the other way round.
    #[error("node {0} cannot lose its vote and stay: remove it, and add it anew under another id")]
    VoteKept(NodeId),
    /// The node has no server of the managed Redis.
    #[error("beside node {0} runs no Redis of this cluster")]
    NoRedis(NodeId),
    /// The primary of the managed Redis may still be used.
    #[error("the primary Redis is, or may still be, in use")]
    RedisInUse,
    /// Another primary is being chosen already, or there has been none.
    #[error("which Redis is primary is being decided already")]
    RedisSwitching,
    /// The specification leaves out the server that is primary.
    #[error("node {0} has the primary Redis: move it first (`twinsite redis switch`), then apply again")]
    RedisPrimaryMissing(NodeId),
    /// The specification that would result cannot be used.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    SpecInvalid(Vec<Finding>),
}
