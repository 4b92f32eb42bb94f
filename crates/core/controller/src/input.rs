//! Inputs and effects of the controller.

use crate::feedback::notice::Notice;
use crate::lease::messages::{Release, Renewal, RenewalAnswer};
use crate::operator::{OperatorAnswer, OperatorRefusal, OperatorRequest};
use crate::report::NodeReport;
use twinsite_model::{ApplyResult, NodeId, Proposal};

/// ID of a request that awaits a response. Assigned by the caller, and unique within a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

/// ID of a quorum round. Assigned by the controller, and unique within its lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RoundId(pub u64);

/// ID of a pending proposal. Assigned by the controller, and unique within its lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// A quorum round failed, because there is no quorum or this node is not the leader. No conclusion
/// follows from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no quorum confirmed this leader")]
pub struct QuorumRoundError;

/// Reason why a proposal is not known to be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProposalFailure {
    /// The command was not applied and never will be.
    #[error("the command was not applied")]
    NotDone,
    /// The command may be applied, now or later.
    #[error("it is unknown whether the command was applied")]
    Unknown,
}

/// An input to the controller.
#[derive(Debug, Clone)]
pub enum Input {
    /// This node has become the leader in this term. Sent again after a re-election.
    BecameLeader {
        /// The term; greater than all earlier ones.
        term: u64,
    },
    /// This node is no longer the leader, as far as it knows.
    LostLeadership,
    /// The state has changed. Sent on every node, including followers.
    Applied,
    /// A report from any node, including this one.
    Report(Box<NodeReport>),
    /// An owner renews its lease.
    Renew {
        /// ID for the response.
        call: CallId,
        /// The renewal request.
        renewal: Renewal,
    },
    /// A quorum round ended. On success, the accompanying `state` is applied at least up to its
    /// read index.
    RoundDone {
        round: RoundId,
        outcome: Result<(), QuorumRoundError>,
    },
    /// An owner or its guardian has released a token permanently.
    Released(Release),
    /// A proposal has completed. If it was applied, the accompanying `state` includes it.
    ProposalDone {
        ticket: ProposalId,
        outcome: Result<ApplyResult, ProposalFailure>,
    },
    /// An operator request.
    Operator {
        /// ID for the response.
        call: CallId,
        request: Box<OperatorRequest>,
    },
    /// Time has passed: [`crate::Controller::next_wake`] is due.
    Tick,
}

/// An action that the controller asks its caller to perform.
#[derive(Debug, Clone, PartialEq)]
pub enum ControllerEffect {
    /// Write a command to the log, and respond with one [`Input::ProposalDone`]. The commands of
    /// one step should enter the log in order. Otherwise the model rejects the early one, and it is
    /// retried.
    Propose {
        /// ID for the response.
        ticket: ProposalId,
        /// The term of the decision. The log must reject the command in any other term (openraft:
        /// `with_leader`). A decision rests on one term's evidence, and this node may have lost and
        /// regained the leadership unnoticed.
        term: u64,
        /// The command.
        proposal: Box<Proposal>,
    },
    /// Begin a quorum round *now*, and respond with [`Input::RoundDone`].
    StartRound {
        /// ID for the response.
        round: RoundId,
    },
    /// Respond to a renewal.
    AnswerRenewal {
        /// ID of the request.
        call: CallId,
        /// The response.
        answer: RenewalAnswer,
    },
    /// Respond to an operator request.
    AnswerOperator {
        /// ID of the request.
        call: CallId,
        /// The response.
        answer: Result<OperatorAnswer, OperatorRefusal>,
    },
    /// Transfer the leadership to another voter. Success shows only as a change of leader.
    TransferLeadership {
        /// The new leader.
        to: NodeId,
        /// Whether the transfer is worth the risk of an election, because clients depend on it.
        is_urgent: bool,
    },
    /// Publish a notice for operators.
    Notice(Notice),
}
