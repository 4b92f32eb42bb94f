//! Converts drill messages between nodes to and from protobuf.

use super::pb;
use super::wire::MalformedMessage;
use std::time::Duration;
use tonic::Status;
use twinsite_api::{ApiError, ErrorReason};
use twinsite_model::drill::{DRILL_TEXT_BYTES_MAX, SUMMARY_BYTES_MAX};
use twinsite_model::{CallDigest, DrillId, DrillOutcome, Incarnation, NodeId, RequestId};

pub(super) fn drill_request_to_pb(
    start: &DrillStartRequest,
    dry_run: bool,
) -> pb::BeginDrillRequest {
    pb::BeginDrillRequest {
        name: start.name.clone(),
        person: start.person.clone(),
        runner: start.runner.0,
        incarnation: start.incarnation.0,
        within_ms: u64::try_from(start.timeout.as_millis()).unwrap_or(u64::MAX),
        request_id: start.request.as_str().to_owned(),
        dry_run,
        request_digest: start
            .request
            .digest
            .map(|digest| digest.0.to_vec())
            .unwrap_or_default(),
    }
}

pub(super) fn drill_request(
    wire: pb::BeginDrillRequest,
) -> Result<DrillStartRequest, MalformedMessage> {
    if wire.name.len().max(wire.person.len()) > DRILL_TEXT_BYTES_MAX {
        return Err(MalformedMessage("the drill's name or operator is too long"));
    }

    Ok(DrillStartRequest {
        name: wire.name,
        person: wire.person,
        runner: NodeId(wire.runner),
        incarnation: Incarnation(wire.incarnation),
        timeout: Duration::from_millis(wire.within_ms),
        request: request(wire.request_id)?
            .with_digest(wire.request_digest.try_into().ok().map(CallDigest)),
    })
}

pub(super) fn drill_ended_to_pb(ended: &EndedDrill) -> pb::EndDrillRequest {
    let end = match ended.outcome {
        DrillOutcome::Passed => pb::DrillEnd::Passed,
        DrillOutcome::Failed => pb::DrillEnd::Failed,
        DrillOutcome::Aborted => pb::DrillEnd::Aborted,
        DrillOutcome::Abandoned => pb::DrillEnd::Abandoned,
    };
    pb::EndDrillRequest {
        runner: ended.runner.0,
        drill: ended.drill.0,
        end: end.into(),
        summary: ended.summary.clone(),
        request_id: ended.request.as_str().to_owned(),
    }
}

pub(super) fn drill_ended(wire: pb::EndDrillRequest) -> Result<EndedDrill, MalformedMessage> {
    let outcome = match wire.end() {
        pb::DrillEnd::Passed => DrillOutcome::Passed,
        pb::DrillEnd::Failed => DrillOutcome::Failed,
        pb::DrillEnd::Aborted => DrillOutcome::Aborted,
        pb::DrillEnd::Abandoned => DrillOutcome::Abandoned,
        pb::DrillEnd::Unspecified => {
            return Err(MalformedMessage("the outcome of a drill is missing"));
        }
    };
    if wire.summary.len() > SUMMARY_BYTES_MAX {
        return Err(MalformedMessage("the summary of a drill is too long"));
    }

    Ok(EndedDrill {
        drill: DrillId(wire.drill),
        runner: NodeId(wire.runner),
        outcome,
        summary: wire.summary,
        request: request(wire.request_id)?,
    })
}

fn request(id: String) -> Result<RequestId, MalformedMessage> {
    RequestId::new(id).ok_or(MalformedMessage("a request id has 1 to 64 bytes"))
}

/// Converts the leader's decision. A lost leadership becomes a call error, so that the caller
/// retries with the new leader.
pub(super) fn drill_begun_to_pb(
    begun: Result<u64, ApiError>,
) -> Result<pb::BeginDrillResponse, Status> {
    let drill = begun.as_ref().ok().copied().unwrap_or_default();
    Ok(pb::BeginDrillResponse {
        drill,
        refused: refused_to_pb(begun.map(drop))?,
    })
}

pub(super) fn refused_to_pb(
    answer: Result<(), ApiError>,
) -> Result<Option<pb::DrillRefused>, Status> {
    match answer {
        Ok(()) => Ok(None),
        Err(error) if error.reason == ErrorReason::NotLeader => {
            Err(Status::failed_precondition(error.message))
        }
        Err(error) => Ok(Some(pb::DrillRefused {
            reason: error.reason.as_str().to_owned(),
            message: error.message,
        })),
    }
}

pub(super) fn refused(wire: pb::DrillRefused) -> ApiError {
    let known = ErrorReason::ALL
        .iter()
        .copied()
        .find(|reason| reason.as_str() == wire.reason);
    ApiError::new(known.unwrap_or(ErrorReason::Refused), wire.message)
}

/// A user's request to run a drill on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillStartRequest {
    /// The scenario's name.
    pub name: String,
    /// The user who requested the drill.
    pub person: String,
    /// The node that runs the drill.
    pub runner: NodeId,
    /// That node's incarnation.
    pub incarnation: Incarnation,
    /// Maximum duration of the drill.
    pub timeout: Duration,
    /// Id that identifies retries of this request.
    pub request: RequestId,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedDrill {
    pub drill: DrillId,
    /// The node that ran it.
    pub runner: NodeId,
    pub outcome: DrillOutcome,
    /// The drill's report as JSON.
    pub summary: String,
    /// Id that identifies retries of this request.
    pub request: RequestId,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_request() -> DrillStartRequest {
        DrillStartRequest {
            name: "switchover-and-back".to_owned(),
            person: "operator anna".to_owned(),
            runner: NodeId(3),
            incarnation: Incarnation(u64::MAX),
            timeout: Duration::from_secs(90),
            request: RequestId::new("4d1c").unwrap(),
        }
    }

    #[test]
    fn drill_requests_and_outcomes_round_trip() {
        assert_eq!(
            drill_request(drill_request_to_pb(&start_request(), false)),
            Ok(start_request())
        );

        for outcome in DrillOutcome::ALL {
            let ended = EndedDrill {
                drill: DrillId(9),
                runner: NodeId(3),
                outcome,
                summary: "{}".to_owned(),
                request: RequestId::new("4d1d").unwrap(),
            };
            assert_eq!(drill_ended(drill_ended_to_pb(&ended)), Ok(ended));
        }
    }

    #[test]
    fn oversized_or_missing_fields_are_malformed() {
        let long = DrillStartRequest {
            person: "x".repeat(DRILL_TEXT_BYTES_MAX + 1),
            ..start_request()
        };
        assert!(drill_request(drill_request_to_pb(&long, false)).is_err());

        let mut nameless = drill_request_to_pb(&start_request(), true);
        nameless.request_id.clear();
        assert!(drill_request(nameless).is_err());

        let end = pb::EndDrillRequest {
            request_id: "r".to_owned(),
            ..pb::EndDrillRequest::default()
        };
        assert!(drill_ended(end.clone()).is_err(), "how it ended is missing");

        let summary = "x".repeat(SUMMARY_BYTES_MAX + 1);
        let end = pb::EndDrillRequest {
            end: pb::DrillEnd::Passed.into(),
            summary,
            ..end
        };
        assert!(drill_ended(end).is_err());
    }

    #[test]
    fn a_refusal_keeps_its_reason_and_no_leader_is_an_error() {
        let error = ApiError::new(ErrorReason::DrillBlocked, "not now");
        let wire = drill_begun_to_pb(Err(error.clone())).unwrap();
        assert_eq!(refused(wire.refused.unwrap()), error);
        assert!(drill_begun_to_pb(Err(ApiError::not_leader(None))).is_err());
    }
}
