//! Drills on the live cluster.

use super::context::{Context, floating_ip, invalid, page, role};
use super::mutation::change_requests;
use crate::backend::{DrillCall, DrillSource};
use crate::convert::{drill_record_to_pb, drill_with_report_to_pb, running_drill_to_pb};
use crate::error::{ApiError, ErrorReason};
use crate::revocation::CallerAccess;
use crate::v1;
use crate::v1::drill_service_server::DrillService;
use std::pin::Pin;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status};
use twinsite_controller::OperatorAction;
use twinsite_model::{DrillId, Role, State};

/// Maximum size of a scenario, in bytes.
const SCENARIO_BYTES_MAX: usize = 256 * 1024;
/// Maximum length of a scenario's file name, in bytes. Messages repeat the name.
const FILE_BYTES_MAX: usize = 256;

change_requests!(AbortDrillRequest, RunDrillRequest);

pub(super) struct Service(pub(super) Context);

#[tonic::async_trait]
impl DrillService for Service {
    type RunDrillStream = Pin<Box<dyn Stream<Item = Result<v1::RunDrillResponse, Status>> + Send>>;

    async fn run_drill(
        &self,
        request: Request<v1::RunDrillRequest>,
    ) -> Result<Response<Self::RunDrillStream>, Status> {
        let needed = role(Role::Operator, request.get_ref().dry_run);
        let access = CallerAccess::of(&self.0.caller, &request);
        let (caller, mut mutation, request) = self.0.change(request, needed)?;
        mutation.dry_run |= request.dry_run;

        let ip = (!request.floating_ip.is_empty())
            .then(|| floating_ip(&self.0.backend.local_state(), &request.floating_ip))
            .transpose()?;
        let call = DrillCall {
            mutation,
            source: source(request)?,
            ip,
        };
        let messages = self.0.backend.run_drill(&caller, access, call).await?;
        let messages = ReceiverStream::new(messages).map(|message| message.map_err(Status::from));
        Ok(Response::new(Box::pin(messages)))
    }

    type FollowDrillStream =
        Pin<Box<dyn Stream<Item = Result<v1::FollowDrillResponse, Status>> + Send>>;

    async fn follow_drill(
        &self,
        request: Request<v1::FollowDrillRequest>,
    ) -> Result<Response<Self::FollowDrillStream>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let id = DrillId(request.get_ref().drill);
        let drill = find_drill(&*self.0.backend.linearizable().await?, id)
            .ok_or_else(|| unknown_drill(id))?;
        let updates = ReceiverStream::new(self.0.backend.follow_drill(DrillId(drill.id)));
        Ok(Response::new(Box::pin(
            updates.map(|update| update.map_err(Status::from)),
        )))
    }

    async fn list_scenarios(
        &self,
        request: Request<v1::ListScenariosRequest>,
    ) -> Result<Response<v1::ListScenariosResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        Ok(Response::new(v1::ListScenariosResponse {
            scenarios: self.0.backend.scenarios(),
        }))
    }

    async fn abort_drill(
        &self,
        request: Request<v1::AbortDrillRequest>,
    ) -> Result<Response<v1::AbortDrillResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Operator)?;
        let action = OperatorAction::StopDrill {
            reason: request.reason,
        };
        let revision = self.0.backend.change(&caller, given, action).await?;
        Ok(Response::new(v1::AbortDrillResponse {
            revision: revision.0,
        }))
    }

    async fn list_drills(
        &self,
        request: Request<v1::ListDrillsRequest>,
    ) -> Result<Response<v1::ListDrillsResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let state = self.0.backend.linearizable().await?;
        let over = state
            .drills
            .iter()
            .map(|drill| drill_record_to_pb(&state, drill));
        let running = state
            .drill
            .iter()
            .map(|drill| running_drill_to_pb(&state, drill));

        let v1::ListDrillsRequest { page_size, after } = request.into_inner();
        let (drills, next) = page(over.chain(running), |drill| drill.id, page_size, after);
        Ok(Response::new(v1::ListDrillsResponse {
            drills,
            next,
            revision: state.revision.0,
        }))
    }

    async fn get_drill(
        &self,
        request: Request<v1::GetDrillRequest>,
    ) -> Result<Response<v1::GetDrillResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let id = DrillId(request.get_ref().drill);
        let state = self.0.backend.linearizable().await?;
        let drill = find_drill(&state, id).ok_or_else(|| unknown_drill(id))?;
        Ok(Response::new(v1::GetDrillResponse {
            drill: Some(drill),
            revision: state.revision.0,
        }))
    }
}

fn source(request: v1::RunDrillRequest) -> Result<DrillSource, Status> {
    let v1::RunDrillRequest {
        scenario,
        scenario_toml,
        file,
        ..
    } = request;
    for (field, text, max) in [
        ("scenario_toml", &scenario_toml, SCENARIO_BYTES_MAX),
        ("scenario", &scenario, FILE_BYTES_MAX),
        ("file", &file, FILE_BYTES_MAX),
    ] {
        if text.len() > max {
            return Err(invalid(field, format!("longer than {max} bytes")));
        }
    }

    match (scenario.is_empty(), scenario_toml.is_empty()) {
        (false, false) => Err(invalid("scenario", "give either a name or scenario_toml")),
        (false, true) => Ok(DrillSource::Builtin(scenario)),
        (true, _) => {
            let name = if file.is_empty() {
                "scenario".to_owned()
            } else {
                file
            };
            Ok(DrillSource::File {
                name,
                text: scenario_toml,
            })
        }
    }
}

fn unknown_drill(id: DrillId) -> ApiError {
    let problem = if id == NEWEST {
        "the history contains no drill".to_owned()
    } else {
        format!("drill {id} is not remembered")
    };
    ApiError::new(ErrorReason::UnknownDrill, problem)
}

/// Selects the newest drill.
const NEWEST: DrillId = DrillId(0);

/// Finds a running or finished drill by id.
fn find_drill(state: &State, id: DrillId) -> Option<v1::Drill> {
    let is_meant = |other: DrillId| id == NEWEST || other == id;
    let running = state.drill.as_ref().filter(|drill| is_meant(drill.id));
    if let Some(running) = running {
        return Some(running_drill_to_pb(state, running));
    }
    let over = state.drills.iter().rev().find(|drill| is_meant(drill.id))?;
    Some(drill_with_report_to_pb(state, over))
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::{DrillOutcome, DrillRecord, Incarnation, NodeId, RunningDrill, WallTime};

    fn record(id: u64) -> DrillRecord {
        DrillRecord {
            id: DrillId(id),
            name: "switchover-and-back".to_owned(),
            by: "operator anna".to_owned(),
            runner: NodeId(3),
            since: WallTime(10),
            ended: WallTime(20),
            outcome: DrillOutcome::Failed,
            summary: "{}".to_owned(),
        }
    }

    #[test]
    fn a_drill_is_found_by_its_id_and_the_newest_without_one() {
        let mut state = State::default();
        assert_eq!(find_drill(&state, NEWEST), None);
        state.drills.extend([record(5), record(9)]);
        let newest = find_drill(&state, NEWEST).unwrap();
        assert_eq!(
            (newest.id, newest.ended_ms, newest.report_json.as_str()),
            (9, 20, "{}")
        );
        assert_eq!(newest.outcome(), v1::DrillOutcome::Failed);
        assert_eq!(find_drill(&state, DrillId(5)).unwrap().id, 5);
        assert_eq!(find_drill(&state, DrillId(6)), None);

        state.drill = Some(RunningDrill {
            id: DrillId(12),
            name: "leader-handover".to_owned(),
            by: "operator anna".to_owned(),
            runner: NodeId(3),
            incarnation: Incarnation(1),
            since: WallTime(30),
            until: WallTime(40),
            stop: None,
        });

        let running = find_drill(&state, NEWEST).unwrap();
        assert_eq!(
            (running.id, running.until_ms, running.ended_ms),
            (12, 40, 0)
        );
        assert_eq!(running.outcome(), v1::DrillOutcome::Unspecified);
        assert_eq!(find_drill(&state, DrillId(9)).unwrap().id, 9);
    }
}
