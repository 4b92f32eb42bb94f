//! API errors: one table of reasons, each with its canonical gRPC code and whether a retry may
//! succeed.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};
use twinsite_model::NodeId;

/// The domain of the reasons in `google.rpc.ErrorInfo`.
pub const DOMAIN: &str = "twinsite";

macro_rules! reasons {
    ($(
        $(#[doc = $doc:literal])+
        $name:ident = $text:literal, $code:ident, $retryable:literal;
    )+) => {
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
    /// The change may or may not have been applied. Check the state, or retry with the same request
    /// id.
    OutcomeUnknown = "OUTCOME_UNKNOWN", DeadlineExceeded, true;
    /// The state's revision differs from the expected one.
    RevisionMismatch = "REVISION_MISMATCH", Aborted, false;
    /// The watch can no longer resume from that revision. Restart from the current state.
    RevisionCompacted = "REVISION_COMPACTED", OutOfRange, false;
    /// The revision does not belong to this cluster's history. Restart from the current state.
    UnknownRevision = "UNKNOWN_REVISION", OutOfRange, false;
    /// Another call, or another caller, used the request id.
    RequestIdReused = "REQUEST_ID_REUSED", InvalidArgument, false;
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
    /// The room is not placed.
    UnknownRoom = "UNKNOWN_ROOM", NotFound, false;
    /// No such built-in scenario.
    UnknownScenario = "UNKNOWN_SCENARIO", NotFound, false;
    /// No such method of the HTTP/JSON API.
    UnknownMethod = "UNKNOWN_METHOD", NotFound, false;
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
    /// The request has already started a drill, which is over.
    DrillFinished = "DRILL_FINISHED", AlreadyExists, false;
    /// A drill cannot start now: drills are not allowed, a blocked window applies, or other work is
    /// in progress.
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

impl ErrorReason {
    /// Returns the delay before an automatic retry. A reason that lasts minutes, or needs an
    /// operator, has none.
    const fn retry_delay(self) -> Option<Duration> {
        match self {
            Self::NotLeader
            | Self::Unavailable
            | Self::Busy
            | Self::SlowReader
            | Self::OutcomeUnknown => Some(Duration::from_millis(100)),
            Self::NoQuorum | Self::NoSpec | Self::AlreadyMoving => Some(Duration::from_secs(1)),
            _ => None,
        }
    }
}

/// Key in the metadata that names the invalid field of a request.
const FIELD: &str = "field";

/// Identity and address of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderHint {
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
    pub leader: Option<Box<LeaderHint>>,
    /// Facts for programs, such as the current revision.
    pub metadata: BTreeMap<String, String>,
}

impl ApiError {
    /// Creates an error, with the retry delay of its reason.
    pub fn new(reason: ErrorReason, message: impl Into<String>) -> Self {
        let retry_after = reason.retry_delay();
        Self {
            reason,
            message: shortened(message.into()),
            retry_after,
            leader: None,
            metadata: BTreeMap::new(),
        }
    }

    /// Creates the error about one field of a request.
    pub fn invalid_field(field: &str, problem: impl Display) -> Self {
        Self::new(ErrorReason::InvalidArgument, format!("{field}: {problem}")).with(FIELD, field)
    }

    /// Adds a fact to the metadata.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl Display) -> Self {
        self.metadata
            .insert(key.to_owned(), shortened(value.to_string()));
        self
    }

    /// Returns the metadata with the leader's entries.
    pub fn all_metadata(&self) -> BTreeMap<String, String> {
        let mut metadata = self.metadata.clone();
        if let Some(leader) = &self.leader {
            metadata.insert("leader".to_owned(), leader.name.clone());
            metadata.insert("leader_id".to_owned(), leader.node.to_string());
            metadata.insert("leader_api".to_owned(), leader.api.to_string());
        }
        metadata
    }

    /// Creates the error of a node that is not the leader.
    pub fn not_leader(leader: Option<LeaderHint>) -> Self {
        let message = match &leader {
            Some(leader) => {
                format!(
                    "node {} ({}) is the leader; send the request there",
                    leader.name, leader.api
                )
            }
            None => "this node is not the leader, and the leader is unknown".to_owned(),
        };
        Self {
            leader: leader.map(Box::new),
            ..Self::new(ErrorReason::NotLeader, message)
        }
    }

    /// Whether the same call may succeed later, or at another node.
    pub fn retryable(&self) -> bool {
        self.reason.retryable()
    }
}

/// Removes the middle of a text that echoes a long value. gRPC clients reject a status of more than
/// 8 KiB.
fn shortened(mut text: String) -> String {
    const BYTES_MAX: usize = 2_000;
    const END_BYTES: usize = 500;
    if text.len() > BYTES_MAX {
        text.replace_range(
            text.floor_char_boundary(END_BYTES)..text.ceil_char_boundary(text.len() - END_BYTES),
            "...",
        );
    }
    text
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let metadata: HashMap<_, _> = error.all_metadata().into_iter().collect();
        let mut details = ErrorDetails::with_error_info(error.reason.as_str(), DOMAIN, metadata);
        if let Some(field) = error.metadata.get(FIELD) {
            details.add_bad_request_violation(field, &error.message);
        }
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
        let known = info.and_then(|info| {
            ErrorReason::ALL
                .iter()
                .copied()
                .find(|reason| reason.as_str() == info.reason)
        });
        let reason = known.unwrap_or(match status.code() {
            // An older node does not implement the call, so a retry cannot succeed.
            Code::InvalidArgument | Code::Unimplemented => ErrorReason::InvalidArgument,
            Code::PermissionDenied | Code::Unauthenticated => ErrorReason::PermissionDenied,
            Code::ResourceExhausted => ErrorReason::Busy,
            _ => ErrorReason::Unavailable,
        });

        let leader = info.and_then(|info| {
            Some(Box::new(LeaderHint {
                node: NodeId(info.metadata.get("leader_id")?.parse().ok()?),
                name: info.metadata.get("leader")?.clone(),
                api: info.metadata.get("leader_api")?.parse().ok()?,
            }))
        });

        let retry_after = details.retry_info().and_then(|info| info.retry_delay);
        let metadata = info.iter().flat_map(|info| info.metadata.clone());
        let metadata = metadata
            .filter(|(key, _)| !key.starts_with("leader"))
            .collect();
        Self {
            reason,
            message: status.message().to_owned(),
            retry_after,
            leader,
            metadata,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_survives_the_wire() {
        for reason in ErrorReason::ALL {
            let leader = LeaderHint {
                node: NodeId(3),
                name: "sbg-1".to_owned(),
                api: "[::1]:7101".parse().unwrap(),
            };
            let error = ApiError {
                leader: Some(Box::new(leader)),
                ..ApiError::new(*reason, "why").with("revision", 7)
            };
            assert_eq!(ApiError::from(Status::from(error.clone())), error);
        }
    }

    #[test]
    fn a_lasting_obstacle_suggests_no_retry() {
        use ErrorReason::{DrillBlocked, DrillFinished, DrillRunning, NoCandidate, RuleForbids};

        for reason in [
            DrillRunning,
            DrillBlocked,
            DrillFinished,
            RuleForbids,
            NoCandidate,
        ] {
            assert!(
                Status::from(ApiError::new(reason, "why"))
                    .get_details_retry_info()
                    .is_none(),
                "{reason:?}"
            );
        }
    }

    #[test]
    fn an_invalid_field_is_a_violation() {
        let details =
            Status::from(ApiError::invalid_field("upstream", "too long")).get_details_bad_request();
        assert_eq!(details.unwrap().field_violations[0].field, "upstream");
    }

    #[test]
    fn the_manual_lists_every_reason() {
        let manual = include_str!("../../../../docs/reference/api.md");
        for reason in ErrorReason::ALL {
            assert!(
                manual.contains(&format!("`{}`", reason.as_str())),
                "{reason:?}"
            );
        }
    }

    #[test]
    fn a_foreign_status_is_classified_by_its_code() {
        let error = ApiError::from(Status::unavailable("connection refused"));
        assert_eq!(error.reason, ErrorReason::Unavailable);
        assert!(error.retryable());
        assert_eq!(
            ApiError::from(Status::permission_denied("x")).reason,
            ErrorReason::PermissionDenied
        );
        assert!(
            !ApiError::from(Status::unimplemented("x")).retryable(),
            "an older node was asked again and again"
        );
    }

    #[test]
    fn a_long_value_fits_into_a_status() {
        let mut headers = http::HeaderMap::new();
        Status::from(ApiError::invalid_field("node_json", "é".repeat(500_000)))
            .add_header(&mut headers)
            .unwrap();
        assert!(headers.values().map(http::HeaderValue::len).sum::<usize>() < 7_000);
    }
}
