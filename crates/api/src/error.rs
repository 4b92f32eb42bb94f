//! API errors: one table of reasons, each with its canonical gRPC code and whether a retry may succeed.

use std::net::SocketAddr;
use std::time::Duration;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};
use twinsite_model::NodeId;

/// The domain of the reasons in `google.rpc.ErrorInfo`.
pub const DOMAIN: &str = "twinsite";

macro_rules! reasons {
    ($($(#[doc = $doc:literal])+ $name:ident = $text:literal, $code:ident, $retryable:literal;)+) => {
        /// Why a call failed.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum ErrorReason { $($(#[doc = $doc])+ $name,)+ }

        impl ErrorReason {
            /// All reasons.
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            /// Returns the wire name of the reason.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)+ }
            }

            /// Returns the canonical gRPC code.
            pub const fn code(self) -> Code {
                match self { $(Self::$name => Code::$code,)+ }
            }

            /// Whether the same call may succeed later, or at another node.
            pub const fn retryable(self) -> bool {
                match self { $(Self::$name => $retryable,)+ }
            }
        }
    };
}

reasons! {
    /// Another node is the leader. The metadata names the leader, if known.
    NotLeader = "NOT_LEADER", Unavailable, true;
    /// No quorum can be reached.
    NoQuorum = "NO_QUORUM", Unavailable, true;
    /// The node is temporarily unavailable.
    Unavailable = "UNAVAILABLE", Unavailable, true;
    /// Too many requests are queued.
    Busy = "BUSY", ResourceExhausted, true;
    /// A watcher did not read fast enough and was closed.
    SlowReader = "SLOW_READER", ResourceExhausted, true;
    /// The change may or may not have been applied. Check the state, or retry with the same request id.
    OutcomeUnknown = "OUTCOME_UNKNOWN", DeadlineExceeded, true;
    /// The state's revision differs from the expected one.
    RevisionMismatch = "REVISION_MISMATCH", Aborted, false;
    /// The watch can no longer resume from that revision. Restart from the current state.
    RevisionCompacted = "REVISION_COMPACTED", OutOfRange, false;
    /// There is no specification yet.
    NoSpec = "NO_SPEC", FailedPrecondition, true;
    /// No such floating IP.
    UnknownFloatingIp = "UNKNOWN_FLOATING_IP", NotFound, false;
    /// No such node.
    UnknownNode = "UNKNOWN_NODE", NotFound, false;
    /// No such site, or it may not own the address.
    UnknownSite = "UNKNOWN_SITE", NotFound, false;
    /// No such upstream.
    UnknownUpstream = "UNKNOWN_UPSTREAM", NotFound, false;
    /// No such operation, or it is no longer retained.
    UnknownOperation = "UNKNOWN_OPERATION", NotFound, false;
    /// The address is being moved already.
    AlreadyMoving = "ALREADY_MOVING", FailedPrecondition, true;
    /// No move of the address is in progress.
    NotMoving = "NOT_MOVING", FailedPrecondition, false;
    /// The target owns the address already.
    AlreadyOwner = "ALREADY_OWNER", FailedPrecondition, false;
    /// No node can take the address.
    NoCandidate = "NO_CANDIDATE", FailedPrecondition, true;
    /// A safety rule forbids the request.
    RuleForbids = "RULE_FORBIDS", FailedPrecondition, true;
    /// The owner does not report to the leader, so it cannot drain.
    OwnerNotHeard = "OWNER_NOT_HEARD", FailedPrecondition, true;
    /// No such drill, or it is no longer retained.
    UnknownDrill = "UNKNOWN_DRILL", NotFound, false;
    /// A drill is already running.
    DrillRunning = "DRILL_RUNNING", FailedPrecondition, true;
    /// A drill cannot start now: drills are not allowed, a blocked window applies, or other work is in progress.
    DrillBlocked = "DRILL_BLOCKED", FailedPrecondition, true;
    /// No drill is running.
    NoDrill = "NO_DRILL", FailedPrecondition, false;
    /// The replicated state machine rejected the change.
    Refused = "REFUSED", FailedPrecondition, false;
    /// The request is invalid.
    InvalidArgument = "INVALID_ARGUMENT", InvalidArgument, false;
    /// The caller's certificate does not permit the call.
    PermissionDenied = "PERMISSION_DENIED", PermissionDenied, false;
}

/// Identity and address of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's node id.
    pub node: NodeId,
    /// The leader's node name.
    pub name: String,
    /// The leader's API address.
    pub api: SocketAddr,
}

/// Error of an API call, with a machine-readable reason and a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// Machine-readable reason.
    pub reason: ErrorReason,
    /// One-line message for operators.
    pub message: String,
    /// Delay before the call may be retried.
    pub retry_after: Option<Duration>,
    /// The leader, if a retry should go there.
    pub leader: Option<LeaderHint>,
}

impl ApiError {
    /// Creates an error. A retryable reason gets a retry delay of 100 ms.
    pub fn new(reason: ErrorReason, message: impl Into<String>) -> Self {
        let retry_after = reason.retryable().then_some(Duration::from_millis(100));
        Self { reason, message: message.into(), retry_after, leader: None }
    }

    /// Creates the error of a node that is not the leader.
    pub fn not_leader(leader: Option<LeaderHint>) -> Self {
        let message = match &leader {
            Some(leader) => {
                format!("node {} ({}) is the leader; send the request there", leader.name, leader.api)
            }
            None => "this node is not the leader, and the leader is unknown".to_owned(),
        };
        Self { leader, ..Self::new(ErrorReason::NotLeader, message) }
    }

    /// Whether the same call may succeed later, or at another node.
    pub fn retryable(&self) -> bool {
        self.reason.retryable()
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let mut metadata = std::collections::HashMap::new();
        if let Some(leader) = &error.leader {
            metadata.insert("leader".to_owned(), leader.name.clone());
            metadata.insert("leader_id".to_owned(), leader.node.to_string());
            metadata.insert("leader_api".to_owned(), leader.api.to_string());
        }
        let mut details = ErrorDetails::with_error_info(error.reason.as_str(), DOMAIN, metadata);
        if let Some(retry_after) = error.retry_after {
            details.set_retry_info(Some(retry_after));
        }
        Self::with_error_details(error.reason.code(), error.message, details)
    }
}

impl From<Status> for ApiError {
    /// Converts a gRPC status. A status from outside this API is classified by its code.
    fn from(status: Status) -> Self {
        let details = status.get_error_details();
        let info = details.error_info().filter(|info| info.domain == DOMAIN);
        let known = info
            .and_then(|info| ErrorReason::ALL.iter().copied().find(|reason| reason.as_str() == info.reason));
        let reason = known.unwrap_or(match status.code() {
            // An older node does not implement the call, so a retry cannot succeed.
            Code::InvalidArgument | Code::Unimplemented => ErrorReason::InvalidArgument,
            Code::PermissionDenied | Code::Unauthenticated => ErrorReason::PermissionDenied,
            Code::ResourceExhausted => ErrorReason::Busy,
            _ => ErrorReason::Unavailable,
        });
        let leader = info.and_then(|info| {
            Some(LeaderHint {
                node: NodeId(info.metadata.get("leader_id")?.parse().ok()?),
                name: info.metadata.get("leader")?.clone(),
                api: info.metadata.get("leader_api")?.parse().ok()?,
            })
        });
        let retry_after = details.retry_info().and_then(|info| info.retry_delay);
        Self { reason, message: status.message().to_owned(), retry_after, leader }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_survives_the_wire() {
        for reason in ErrorReason::ALL {
            let leader =
                LeaderHint { node: NodeId(3), name: "sbg-1".to_owned(), api: "[::1]:7101".parse().unwrap() };
            let error = ApiError { leader: Some(leader), ..ApiError::new(*reason, "why") };
            assert_eq!(ApiError::from(Status::from(error.clone())), error);
        }
    }

    #[test]
    fn a_foreign_status_is_classified_by_its_code() {
        let error = ApiError::from(Status::unavailable("connection refused"));
        assert_eq!(error.reason, ErrorReason::Unavailable);
        assert!(error.retryable());
        assert_eq!(ApiError::from(Status::permission_denied("x")).reason, ErrorReason::PermissionDenied);
        assert!(
            !ApiError::from(Status::unimplemented("x")).retryable(),
            "an older node was asked again and again"
        );
    }
}
