//! Manual moves.

use super::context::{Context, floating_ip, invalid, page, parsed, role, shortened, state};
use super::mutation::change_requests;
use crate::backend::{MoveResponse, Mutation};
use crate::convert::{self, failover_stats_to_pb, operation_to_pb};
use crate::error::{ApiError, ErrorReason};
use crate::v1;
use crate::v1::r#move::To;
use crate::v1::operation_service_server::OperationService;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status};
use twinsite_controller::OperatorAction;
use twinsite_model::{
    FailoverStats, MoveKind, MoveRequest, MoveTarget, NodeId, NodeName, Operation, OperationId,
    Role, SafetyRule, State,
};

/// Default and maximum duration of `WaitOperation`.
const WAIT_DEFAULT: Duration = Duration::from_mins(1);
const WAIT_MAX: Duration = Duration::from_hours(1);
/// Interval at which a waiting call checks that the node still has a quorum.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

change_requests!(AbortRequest, FailoverRequest, SwitchoverRequest);

pub(super) struct Service(pub(super) Context);

impl Service {
    async fn move_ip(
        &self,
        caller: &str,
        kind: MoveKind,
        mutation: Mutation,
        wanted: Option<v1::Move>,
    ) -> Result<MoveResponse, Status> {
        let wanted = wanted.unwrap_or_default();
        let request = MoveRequest {
            ip: floating_ip(&self.0.backend.local_state(), &wanted.floating_ip)?,
            kind,
            to: match wanted.to {
                None => MoveTarget::Best,
                Some(To::Site(site)) => MoveTarget::Site(parsed("move.site", &site)?),
                Some(To::Node(node)) => {
                    MoveTarget::Node(self.node_id(&parsed("move.node", &node)?).await?)
                }
            },
            overrides: wanted
                .overrides
                .iter()
                .map(|name| rule(name))
                .collect::<Result<_, _>>()?,
            closes: wanted.close,
        };

        Ok(self
            .0
            .backend
            .move_ip(caller, mutation, request, wanted.plan_only)
            .await?)
    }

    /// Looks a node up by name. Only a confirmed state rejects a name, because a follower may lag
    /// behind.
    async fn node_id(&self, name: &NodeName) -> Result<NodeId, ApiError> {
        let find = |state: &State| Some(state.spec.as_ref()?.node_named(name)?.id);
        match find(&self.0.backend.local_state()) {
            Some(id) => Ok(id),
            None => find(&*self.0.backend.linearizable().await?).ok_or_else(|| {
                ApiError::new(
                    ErrorReason::UnknownNode,
                    format!("there is no node `{name}`"),
                )
            }),
        }
    }
}

/// Returns the role that a move needs. A plan-only request is read-only.
fn move_role(wanted: Option<&v1::Move>) -> Role {
    role(
        Role::Operator,
        wanted.is_some_and(|wanted| wanted.plan_only),
    )
}

fn find(state: &State, id: OperationId) -> Result<&Operation, ApiError> {
    let unknown = || {
        ApiError::new(
            ErrorReason::UnknownOperation,
            format!("operation {id} is not remembered"),
        )
    };
    state.operation(id).ok_or_else(unknown)
}

fn rule(name: &str) -> Result<SafetyRule, Status> {
    SafetyRule::named(name).ok_or_else(|| {
        let known: Vec<_> = SafetyRule::ALL.iter().map(|rule| rule.as_str()).collect();
        invalid(
            "move.overrides",
            format!("there is no rule `{name}`; there are: {}", known.join(", ")),
        )
    })
}

#[tonic::async_trait]
impl OperationService for Service {
    async fn switchover(
        &self,
        request: Request<v1::SwitchoverRequest>,
    ) -> Result<Response<v1::SwitchoverResponse>, Status> {
        let needed = move_role(request.get_ref().r#move.as_ref());
        let (caller, given, request) = self.0.change(request, needed)?;
        let answer = self
            .move_ip(&caller, MoveKind::Switchover, given, request.r#move)
            .await?;
        Ok(Response::new(v1::SwitchoverResponse {
            revision: answer.revision.0,
            operation: answer.operation.map_or(0, |operation| operation.0),
            plan: answer.plan,
        }))
    }

    async fn failover(
        &self,
        request: Request<v1::FailoverRequest>,
    ) -> Result<Response<v1::FailoverResponse>, Status> {
        let needed = move_role(request.get_ref().r#move.as_ref());
        let (caller, given, request) = self.0.change(request, needed)?;
        let answer = self
            .move_ip(&caller, MoveKind::Failover, given, request.r#move)
            .await?;
        Ok(Response::new(v1::FailoverResponse {
            revision: answer.revision.0,
            operation: answer.operation.map_or(0, |operation| operation.0),
            plan: answer.plan,
        }))
    }

    async fn abort(
        &self,
        request: Request<v1::AbortRequest>,
    ) -> Result<Response<v1::AbortResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Operator)?;
        let ip = floating_ip(&self.0.backend.local_state(), &request.floating_ip)?;
        let action = OperatorAction::Abort {
            ip,
            detail: shortened(request.reason),
        };
        let revision = self.0.backend.change(&caller, given, action).await?;
        Ok(Response::new(v1::AbortResponse {
            revision: revision.0,
        }))
    }

    async fn get_operation(
        &self,
        request: Request<v1::GetOperationRequest>,
    ) -> Result<Response<v1::GetOperationResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let id = OperationId(request.get_ref().operation);
        let state = state(&*self.0.backend, request.get_ref().consistency()).await?;
        let operation = find(&state, id)?;
        Ok(Response::new(v1::GetOperationResponse {
            operation: Some(operation_to_pb(&state, operation)),
            revision: state.revision.0,
        }))
    }

    async fn wait_operation(
        &self,
        request: Request<v1::WaitOperationRequest>,
    ) -> Result<Response<v1::WaitOperationResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let v1::WaitOperationRequest {
            operation,
            timeout_ms,
        } = request.into_inner();
        let wait = if timeout_ms == 0 {
            WAIT_DEFAULT
        } else {
            Duration::from_millis(timeout_ms)
        };

        if wait > WAIT_MAX {
            return Err(invalid(
                "timeout_ms",
                "at most one hour is allowed; call again after that",
            ));
        }

        let backend = &self.0.backend;
        let deadline = Instant::now() + wait;
        let (_, mut changes) = self.0.hub.subscribe(None)?;
        let mut state = backend.linearizable().await?;
        loop {
            let found = find(&state, OperationId(operation))?;
            if found.ended.is_some() || Instant::now() >= deadline {
                let operation = Some(operation_to_pb(&state, found));
                return Ok(Response::new(v1::WaitOperationResponse {
                    operation,
                    revision: state.revision.0,
                }));
            }

            let is_idle = timeout_at(
                deadline.min(Instant::now() + QUORUM_CHECK_INTERVAL),
                changes.next(),
            )
            .await
            .is_err();
            if is_idle && !backend.quorum().0 {
                return Err(backend.no_quorum().into());
            }
            state = backend.local_state();
        }
    }

    async fn list_operations(
        &self,
        request: Request<v1::ListOperationsRequest>,
    ) -> Result<Response<v1::ListOperationsResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let state = state(&*self.0.backend, request.get_ref().consistency()).await?;
        let running = state
            .floating_ips
            .values()
            .filter_map(|ip| ip.operation.as_ref());
        let v1::ListOperationsRequest {
            page_size, after, ..
        } = request.into_inner();
        let (operations, next) = page(
            state.history.iter().map(AsRef::as_ref).chain(running),
            |it| it.id.0,
            page_size,
            after,
        );

        Ok(Response::new(v1::ListOperationsResponse {
            next,
            outages: if after == 0 {
                state
                    .outages
                    .entries
                    .iter()
                    .map(convert::outage_to_pb)
                    .collect()
            } else {
                Vec::new()
            },
            operations: operations
                .into_iter()
                .map(|operation| operation_to_pb(&state, operation))
                .collect(),
            revision: state.revision.0,
        }))
    }

    async fn get_ledger(
        &self,
        request: Request<v1::GetLedgerRequest>,
    ) -> Result<Response<v1::GetLedgerResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let state = state(&*self.0.backend, request.get_ref().consistency()).await?;
        let rows = failover_stats_to_pb(&FailoverStats::of(&state));
        let availability = convert::availability_to_pb(&state, self.0.backend.now());
        Ok(Response::new(v1::GetLedgerResponse {
            rows,
            revision: state.revision.0,
            availability,
        }))
    }
}
