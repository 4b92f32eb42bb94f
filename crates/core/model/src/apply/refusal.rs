//! Reasons for which the state rejects a command.

use super::drills::DrillBlock;
use crate::acme::HostNames;
use crate::certificates::WITHDRAWN_MAX;
use crate::format::Format;
use crate::ids::{
    DrillId, FloatingIpName, NodeId, NodeName, OperationId, ProviderCallId, Revision, SessionToken,
    Token, UpstreamName,
};
use crate::operation::Step;
use crate::request::StateObject;
use crate::spec::HumanDuration;
use crate::spec::validate::Finding;
use crate::state::AHEAD_MAX;

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The caller expected another revision.
    #[error("the state is at revision {actual}, not at {expected}: read it again, then retry")]
    RevisionMismatch {
        expected: Revision,
        /// The current revision.
        actual: Revision,
    },
    /// The caller expected another revision of an object.
    #[error("{object} is at revision {actual}, not at {expected}: read it again, then retry")]
    ObjectChanged {
        object: StateObject,
        expected: Revision,
        /// The current revision.
        actual: Revision,
    },
    /// Another call, or another caller, used the request id at this revision.
    #[error(
        "this request id was used for another call, at revision {0}: give each change its own id"
    )]
    RequestIdReused(Revision),
    /// There is no specification yet.
    #[error("the cluster has no specification yet")]
    NoSpec,
    /// No such upstream.
    #[error("there is no upstream `{0}`")]
    UnknownUpstream(UpstreamName),
    /// No such node, or its incarnation has not been recorded.
    #[error("node {0} is no member, or has never started")]
    UnknownNode(NodeId),
    /// The id belonged to a removed node.
    #[error("node id {0} belonged to a node that was removed: take a new one")]
    RetiredNode(NodeId),
    /// The id belongs to another member.
    #[error("id {id} is {name}: give the new node an id that was never used")]
    NodeIdInUse {
        id: NodeId,
        /// Name of the member that has it.
        name: NodeName,
    },
    /// The list of withdrawn certificates is full.
    #[error(
        "{max} certificates are already withdrawn: create the cluster again, with a new authority",
        max = WITHDRAWN_MAX
    )]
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
    WrongStep { operation: OperationId, step: Step },
    /// The fence is not complete.
    #[error("operation {0} has not fenced the old owner")]
    NotFenced(OperationId),
    /// The target already has the token, so the move cannot be undone.
    #[error("operation {0} has given the address to its target: it can only go forward")]
    TooLateToAbort(OperationId),
    /// The owner's token differs from the expected one.
    #[error("the owner's token is not {given:?} (it is {current:?})")]
    OwnerChanged {
        /// The expected token.
        given: Option<Token>,
        current: Option<Token>,
    },
    /// The number of automatic failovers has reached the policy's limit.
    #[error(
        "{counted} automatic failovers began within {window}, which is as many as the policy allows"
    )]
    BreakerOpen {
        /// Number of automatic failovers in the window.
        counted: usize,
        /// The policy's window.
        window: HumanDuration,
    },
    /// A provider call for the address is in progress.
    #[error("provider call {0} is already in progress")]
    ProviderCallInProgress(ProviderCallId),
    /// No such provider call is in progress.
    #[error("provider call {0} is not in progress")]
    NoSuchProviderCall(ProviderCallId),
    /// The provider call was not recalled, so it may start at any time.
    #[error("provider call {0} may still start: it was not recalled")]
    ProviderCallNotRecalled(ProviderCallId),
    /// The placing node missed a change of owner.
    #[error("token {given} is older than {seen}")]
    StaleToken {
        /// That node's session token.
        given: SessionToken,
        /// The newest session token seen.
        seen: SessionToken,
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
    #[error(
        "the cluster has agreed on an older format than this command needs ({}): upgrade every \
         node, and run `twinsite upgrade finish`",
        .0.0
    )]
    FormatTooNew(Format),
    /// The node cannot read the cluster's format.
    #[error(
        "node {node} reads format {} at most, and the cluster uses {}: upgrade it",
        reads.0,
        used.0
    )]
    FormatTooOld {
        node: NodeId,
        reads: Format,
        used: Format,
    },
    /// The specification belongs to another cluster.
    #[error("the specification is for another cluster")]
    OtherCluster,
    /// A point in time is too far ahead.
    #[error(
        "it would end more than {} from now: choose a shorter time",
        HumanDuration(AHEAD_MAX)
    )]
    TooFarAhead,
    /// A drill is already running.
    #[error("drill {0} runs already: wait for its end, or abort it")]
    DrillRunning(DrillId),
    /// No such drill is running.
    #[error("drill {0} does not run")]
    NoSuchDrill(DrillId),
    /// Drills are not allowed now.
    #[error("no drill may begin: {0}")]
    DrillBlocked(DrillBlock),
    /// A text about a drill is too long.
    #[error("{what} has {bytes} bytes, at most {max} are allowed")]
    DrillTextTooLong {
        /// Name of the text.
        what: &'static str,
        /// Actual length in bytes.
        bytes: usize,
        /// Maximum length in bytes.
        max: usize,
    },
    /// The change removes or alters a floating IP that a node may still serve.
    #[error(
        "floating IP `{0}` is, or was until a moment ago, held by a node: to change it or reuse \
         its address, apply a specification without it first, wait until it is released, then \
         apply the new one"
    )]
    FloatingIpHeld(FloatingIpName),
    /// The change removes or alters an address during its move.
    #[error(
        "operation {operation} is moving floating IP `{ip}`: wait for its end, or abort it, \
         then apply again"
    )]
    FloatingIpMoving {
        ip: FloatingIpName,
        operation: OperationId,
    },
    /// The specification leaves out a node that is a member.
    #[error(
        "the specification leaves out node {0}, which is a member: add it to the file, or take \
         the node out for good with `members remove`, then apply again"
    )]
    NodeMissing(NodeId),
    /// A voter would become a non-voter while it remains a member.
    #[error(
        "node {0} cannot lose its vote and remain a member: remove it, then add it again under \
         another id"
    )]
    VoteKept(NodeId),
    /// The node has no server of the managed Redis.
    #[error("node {0} has no managed Redis server")]
    NoRedis(NodeId),
    /// The primary of the managed Redis may still be used.
    #[error("the primary Redis is, or may still be, in use")]
    RedisInUse,
    /// A switch of the primary is already in progress, or there is no primary yet.
    #[error("a switch of the primary Redis is already in progress")]
    RedisSwitching,
    /// The specification leaves out the server that is primary.
    #[error(
        "node {0} has the primary Redis: move it first (`twinsite redis switch`), then apply again"
    )]
    RedisPrimaryMissing(NodeId),
    /// The specification orders no certificate for these host names.
    #[error(
        "[acme] orders no certificate for `{0}`: `twinsite certificate list` shows the host names"
    )]
    UnknownCertificate(HostNames),
    /// The node does not order the certificates.
    #[error("node {0} is not the issuer of certificates")]
    NotIssuer(NodeId),
    /// A wrong member could cost the quorum that undoes the trial.
    #[error(
        "a trial cannot add a node, or change its vote or `peer` address, because undoing needs \
         the quorum: apply that change without a trial"
    )]
    TrialChangesMembers,
    /// A confirmation came too late, or names another trial.
    #[error(
        "trial {0} is not running: `twinsite status` shows a running trial, and `twinsite spec \
         history` what became of the change"
    )]
    TrialNotRunning(Revision),
    /// Only a second entrance can close.
    #[error("`{0}` must stay open: it joins no other address, or only it serves clients with IPv4")]
    EntranceMustStayOpen(FloatingIpName),
    /// The resulting specification is invalid.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    SpecInvalid(Vec<Finding>),
}

impl Refusal {
    /// Returns the message with the name of the node that it is about, in place of the id.
    pub fn with_names(&self, name: impl Fn(NodeId) -> String) -> String {
        match self {
            Self::UnknownNode(node)
            | Self::FormatTooOld { node, .. }
            | Self::NodeMissing(node)
            | Self::VoteKept(node)
            | Self::NoRedis(node)
            | Self::RedisPrimaryMissing(node)
            | Self::NotIssuer(node) => {
                self.to_string()
                    .replacen(&format!("node {node}"), &name(*node), 1)
            }
            _ => self.to_string(),
        }
    }
}
