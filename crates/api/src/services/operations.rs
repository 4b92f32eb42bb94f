//! Manual moves.

use super::{Context, floating_ip, invalid, mutation, parsed, state};
use crate::backend::MoveResponse;
use crate::convert::{failover_stats_to_pb, operation_to_pb};
use crate::error::{ApiError, ErrorReason};
use crate::v1::{self, r#move::To, operation_service_server::OperationService};
use tonic::{Request, Response, Status};
use twinsite_model::{
    FailoverStats, MoveKind, MoveRequest, MoveTarget, NodeId, NodeName, OperationId, Role, SafetyRule, State,
};

pub(super) struct Service(pub(super) Context);

impl Service {
    async fn move_ip(
        &self,
        caller: &str,
        kind: MoveKind,
        given: Option<v1::Mutation>,
        wanted: Option<v1::Move>,
    ) -> Result<MoveResponse, Status> {
        let wanted = wanted.unwrap_or_default();
        let mutation = mutation(given)?;
        let request = MoveRequest {
            ip: floating_ip(&self.0.backend.local_state(), &wanted.floating_ip)?,
            kind,
            to: match wanted.to {
                None => MoveTarget::Best,
                Some(To::Site(site)) => MoveTarget::Site(parsed("move.site", &site)?),
                Some(To::Node(node)) => MoveTarget::Node(self.node_id(&parsed("move.node", &node)?).await?),
            },
            overrides: wanted.overrides.iter().map(|name| rule(name)).collect::<Result<_, _>>()?,
        };
        Ok(self.0.backend.move_ip(caller, mutation, request, wanted.plan_only).await?)
    }

    /// Looks a node up by name. Only the leader rejects a name, because a follower may lag behind.
    async fn node_id(&self, name: &NodeName) -> Result<NodeId, ApiError> {
        let find = |state: &State| Some(state.spec.as_ref()?.node_named(name)?.id);
        match find(&self.0.backend.local_state()) {
            Some(id) => Ok(id),
            None => find(&*self.0.backend.linearizable().await?)
                .ok_or_else(|| ApiError::new(ErrorReason::UnknownNode, format!("there is no node `{name}`"))),
        }
    }
}

/// Returns the role that a move needs. A plan-only request is read-only.
fn role(wanted: Option<&v1::Move>) -> Role {
    if wanted.is_some_and(|wanted| wanted.plan_only) { Role::Viewer } else { Role::Operator }
}

fn rule(name: &str) -> Result<SafetyRule, Status> {
    SafetyRule::named(name).ok_or_else(|| {
        let known: Vec<_> = SafetyRule::ALL.iter().map(|rule| rule.as_str()).collect();
        invalid(format!("move.overrides: there is no rule `{name}`; there are: {}", known.join(", ")))
    })
}

#[tonic::async_trait]
impl OperationService for Service {
    async fn switchover(
        &self,
        request: Request<v1::SwitchoverRequest>,
    ) -> Result<Response<v1::SwitchoverResponse>, Status> {
        let caller = self.0.caller(&request, role(request.get_ref().r#move.as_ref()))?;
        let request = request.into_inner();
        let answer = self.move_ip(&caller, MoveKind::Switchover, request.mutation, request.r#move).await?;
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
        let caller = self.0.caller(&request, role(request.get_ref().r#move.as_ref()))?;
        let request = request.into_inner();
        let answer = self.move_ip(&caller, MoveKind::Failover, request.mutation, request.r#move).await?;
        Ok(Response::new(v1::FailoverResponse {
            revision: answer.revision.0,
            operation: answer.operation.map_or(0, |operation| operation.0),
            plan: answer.plan,
        }))
    }

    async fn abort(&self, request: Request<v1::AbortRequest>) -> Result<Response<v1::AbortResponse>, Status> {
        let caller = self.0.caller(&request, Role::Operator)?;
        let request = request.into_inner();
        let ip = floating_ip(&self.0.backend.local_state(), &request.floating_ip)?;
        let given = mutation(request.mutation)?;
        let revision = self.0.backend.abort(&caller, given, ip, request.reason).await?;
        Ok(Response::new(v1::AbortResponse { revision: revision.0 }))
    }

    async fn get_operation(
        &self,
        request: Request<v1::GetOperationRequest>,
    ) -> Result<Response<v1::GetOperationResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let id = OperationId(request.get_ref().operation);
        let state = state(&*self.0.backend, request.get_ref().consistency()).await?;
        let operation = state.operation(id).ok_or_else(|| {
            ApiError::new(ErrorReason::UnknownOperation, format!("operation {id} is not remembered"))
        })?;
        Ok(Response::new(v1::GetOperationResponse {
            operation: Some(operation_to_pb(&state, operation)),
            revision: state.revision.0,
        }))
    }

    async fn list_operations(
        &self,
        request: Request<v1::ListOperationsRequest>,
    ) -> Result<Response<v1::ListOperationsResponse>, Status> {
        self.0.caller(&request, Role::Viewer)?;
        let state = state(&*self.0.backend, request.get_ref().consistency()).await?;
        let running = state.floating_ips.values().filter_map(|ip| ip.operation.as_ref());
        let operations = state.history.iter().chain(running);
        Ok(Response::new(v1::ListOperationsResponse {
            operations: operations.map(|operation| operation_to_pb(&state, operation)).collect(),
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
        Ok(Response::new(v1::GetLedgerResponse { rows, revision: state.revision.0 }))
    }
}
