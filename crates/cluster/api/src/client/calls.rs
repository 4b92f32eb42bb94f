//! One client method for each API call.

use super::{Client, MESSAGE_BYTES_MAX, service};
use crate::error::{ApiError, ErrorReason};
use crate::raw::random_id;
use crate::v1::{
    self, cluster_service_client::ClusterServiceClient, drill_service_client::DrillServiceClient,
    maintenance_service_client::MaintenanceServiceClient,
    membership_service_client::MembershipServiceClient,
    operation_service_client::OperationServiceClient, session_service_client::SessionServiceClient,
};
use futures_util::future::join_all;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Code;
use twinsite_model::{DrillId, MoveKind, NodeId, OperationId, Revision, UpstreamName};

/// Time for one node to check a specification. It asks the others, which send probes.
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);

/// Retries a call until a node returns a final result. Clones the request for each attempt.
macro_rules! call {
    ($client:ident, $service:ident, $method:ident, $request:ident) => {
        $client.call_with_retries(|channel| {
            let request = $request.clone();
            async move {
                let answer = service!($service, channel).$method(request).await;
                answer.map(tonic::Response::into_inner)
            }
        })
    };
}

/// Result of a move request.
#[derive(Debug, Clone, PartialEq)]
pub struct MoveReceipt {
    /// The state's revision.
    pub revision: Revision,
    /// The operation to follow; `None` for a plan-only request.
    pub operation: Option<OperationId>,
    /// The plan; set only for a plan-only request.
    pub plan: Option<v1::Plan>,
}

impl Client {
    /// Returns the state, with the consistency level of this client.
    pub async fn state(&self) -> Result<v1::GetStateResponse, ApiError> {
        let request = v1::GetStateRequest {
            consistency: self.inner.consistency.into(),
        };
        call!(self, ClusterServiceClient, get_state, request)
            .await
            .inspect(|response| self.learn(response))
    }

    /// Returns the members, as soon as a new leader knows which of them are heard.
    pub async fn judged_members(&self) -> Result<Vec<v1::Member>, ApiError> {
        let deadline = Instant::now() + self.inner.options.timeout;
        loop {
            let health = self.state().await?.health.unwrap_or_default();
            let is_from_leader = health.leader == Some(health.node);
            let awaits_reports =
                is_from_leader && health.members.iter().any(|member| member.heard.is_none());
            if !awaits_reports {
                return Ok(health.members);
            }

            if Instant::now() >= deadline {
                let problem = twinsite_controller::OperatorRefusal::LeaderYoung.to_string();
                return Err(ApiError::new(ErrorReason::Unavailable, problem));
            }
            tokio::time::sleep(super::ROUND_PAUSE).await;
        }
    }

    /// Returns each node's local state, however stale, or the error of the call to that node.
    pub async fn local_states(&self) -> Vec<(SocketAddr, Result<v1::GetStateResponse, ApiError>)> {
        self.confirm_members().await;
        let request = v1::GetStateRequest {
            consistency: v1::Consistency::Local.into(),
        };
        let deadline = Instant::now() + self.inner.options.timeout;
        let ask = |channel| async move {
            let answer = service!(ClusterServiceClient, channel)
                .get_state(request)
                .await;
            answer.map(tonic::Response::into_inner)
        };

        let responses = self.nodes().into_iter().map(async |node| {
            (
                node.address,
                self.call_node(&node, deadline, &ask)
                    .await
                    .inspect(|response| self.learn(response)),
            )
        });
        join_all(responses).await
    }

    /// Asks the nodes about their hosts, and allows them this time.
    pub async fn check_hosts(
        &self,
        request: v1::CheckHostsRequest,
        limit: Duration,
    ) -> Result<v1::CheckHostsResponse, ApiError> {
        let client = self.derived(|inner| {
            inner.options.per_node = inner.options.per_node.max(limit);
            inner.options.timeout = inner.options.timeout.max(limit);
        });
        call!(client, MembershipServiceClient, check_hosts, request).await
    }

    /// Returns the recent requests of the responding node.
    pub async fn traffic(&self) -> Result<v1::GetTrafficResponse, ApiError> {
        let request = v1::GetTrafficRequest {};
        call!(self, SessionServiceClient, get_traffic, request).await
    }

    /// Explains the placement of a floating IP.
    pub async fn explain(&self, ip: Option<&str>) -> Result<v1::Explanation, ApiError> {
        let consistency = self.inner.consistency.into();
        let request = v1::ExplainRequest {
            floating_ip: ip.unwrap_or_default().to_owned(),
            consistency,
        };
        let answer = call!(self, ClusterServiceClient, explain, request);
        let explanation = answer.await?.explanation;
        explanation.ok_or_else(|| {
            ApiError::new(
                ErrorReason::Unavailable,
                "the response contains no explanation",
            )
        })
    }

    /// Moves a floating IP, or plans it.
    pub async fn move_ip(
        &self,
        kind: MoveKind,
        requested_move: v1::Move,
    ) -> Result<MoveReceipt, ApiError> {
        let mutation = new_mutation();
        let (revision, operation, plan) = match kind {
            MoveKind::Forced { .. } => {
                return Err(ApiError::new(
                    ErrorReason::InvalidArgument,
                    "only `twinsite recover` forces a move",
                ));
            }
            MoveKind::Switchover => {
                let request = v1::SwitchoverRequest {
                    mutation: Some(mutation),
                    r#move: Some(requested_move),
                };
                let answer = call!(self, OperationServiceClient, switchover, request).await?;
                (answer.revision, answer.operation, answer.plan)
            }
            MoveKind::Failover => {
                let request = v1::FailoverRequest {
                    mutation: Some(mutation),
                    r#move: Some(requested_move),
                };
                let answer = call!(self, OperationServiceClient, failover, request).await?;
                (answer.revision, answer.operation, answer.plan)
            }
        };

        let operation = (operation > 0).then_some(OperationId(operation));
        Ok(MoveReceipt {
            revision: Revision(revision),
            operation,
            plan,
        })
    }

    /// Aborts a move.
    pub async fn abort(&self, ip: Option<&str>, reason: &str) -> Result<Revision, ApiError> {
        let request = v1::AbortRequest {
            mutation: Some(new_mutation()),
            floating_ip: ip.unwrap_or_default().to_owned(),
            reason: reason.to_owned(),
        };
        let answer = call!(self, OperationServiceClient, abort, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Returns a running or finished move.
    pub async fn operation(&self, id: OperationId) -> Result<v1::Operation, ApiError> {
        let request = v1::GetOperationRequest {
            operation: id.0,
            consistency: self.inner.consistency.into(),
        };
        let answer = call!(self, OperationServiceClient, get_operation, request);
        let operation = answer.await?.operation;
        operation.ok_or_else(|| {
            ApiError::new(
                ErrorReason::Unavailable,
                "the response contains no operation",
            )
        })
    }

    /// Returns all retained moves, the newest last.
    pub async fn operations(&self) -> Result<Vec<v1::Operation>, ApiError> {
        Ok(self.history().await?.operations)
    }

    /// Returns all retained moves and outages.
    pub async fn history(&self) -> Result<v1::ListOperationsResponse, ApiError> {
        let request = v1::ListOperationsRequest {
            consistency: self.inner.consistency.into(),
            page_size: 0,
            after: 0,
        };
        call!(self, OperationServiceClient, list_operations, request).await
    }

    /// Returns failover statistics: the duration of each phase of the retained moves, and the
    /// availability.
    pub async fn failover_stats(&self) -> Result<v1::GetLedgerResponse, ApiError> {
        let request = v1::GetLedgerRequest {
            consistency: self.inner.consistency.into(),
        };
        call!(self, OperationServiceClient, get_ledger, request).await
    }

    /// Pauses automatic moves for a limited time.
    pub async fn pause(
        &self,
        duration: Option<Duration>,
        reason: &str,
    ) -> Result<Revision, ApiError> {
        let request = v1::PauseRequest {
            mutation: Some(new_mutation()),
            duration_ms: duration.map(millis),
            reason: reason.to_owned(),
        };
        let answer = call!(self, MaintenanceServiceClient, pause, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Ends the pause.
    pub async fn resume(&self) -> Result<Revision, ApiError> {
        let request = v1::ResumeRequest {
            mutation: Some(new_mutation()),
        };
        let answer = call!(self, MaintenanceServiceClient, resume, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Starts or stops draining an upstream.
    pub async fn set_drain(
        &self,
        upstream: &UpstreamName,
        draining: bool,
        timeout: Option<Duration>,
    ) -> Result<Revision, ApiError> {
        let request = v1::SetDrainRequest {
            mutation: Some(new_mutation()),
            upstream: upstream.to_string(),
            draining,
            within_ms: timeout.map(millis),
        };
        let answer = call!(self, MaintenanceServiceClient, set_drain, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Confirms that these hosts are powered off, which ends their long leases.
    pub async fn attest_power_off(&self, nodes: &[String]) -> Result<Revision, ApiError> {
        let request = v1::AttestPowerOffRequest {
            mutation: Some(new_mutation()),
            nodes: nodes.to_vec(),
        };
        let answer = call!(self, MaintenanceServiceClient, attest_power_off, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Closes the breaker.
    pub async fn reset_breaker(&self) -> Result<Revision, ApiError> {
        let request = v1::ResetBreakerRequest {
            mutation: Some(new_mutation()),
        };
        let answer = call!(self, MaintenanceServiceClient, reset_breaker, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Makes the spare of an address visit every candidate.
    pub async fn rehearse(&self, ip: Option<&str>) -> Result<Revision, ApiError> {
        let request = v1::RehearseRequest {
            mutation: Some(new_mutation()),
            floating_ip: ip.unwrap_or_default().to_owned(),
        };
        let answer = call!(self, MaintenanceServiceClient, rehearse, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Switches the cluster to the newest format.
    pub async fn finish_upgrade(&self) -> Result<v1::FinishUpgradeResponse, ApiError> {
        let request = v1::FinishUpgradeRequest {
            mutation: Some(new_mutation()),
        };
        call!(self, MaintenanceServiceClient, finish_upgrade, request).await
    }

    /// Opens or closes a second entrance.
    pub async fn set_entrance(
        &self,
        ip: &str,
        open: bool,
        reason: &str,
    ) -> Result<Revision, ApiError> {
        let floating_ip = ip.to_owned();
        let reason = reason.to_owned();
        let request = v1::SetEntranceRequest {
            mutation: Some(new_mutation()),
            floating_ip,
            open,
            reason,
            keep_connections: false,
        };
        let answer = call!(self, MaintenanceServiceClient, set_entrance, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Closes a second entrance to new connections, and keeps the open ones.
    pub async fn drain_entrance(&self, ip: &str, reason: &str) -> Result<Revision, ApiError> {
        let request = v1::SetEntranceRequest {
            mutation: Some(new_mutation()),
            floating_ip: ip.to_owned(),
            open: false,
            reason: reason.to_owned(),
            keep_connections: true,
        };
        let answer = call!(self, MaintenanceServiceClient, set_entrance, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Promotes the Redis server of another node to primary.
    pub async fn switch_redis(&self, to: NodeId, reason: &str) -> Result<Revision, ApiError> {
        let mutation = Some(new_mutation());
        let reason = reason.to_owned();
        let request = v1::SwitchRedisRequest {
            mutation,
            to: to.0,
            reason,
        };
        let answer = call!(self, MaintenanceServiceClient, switch_redis, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Replaces the specification.
    ///
    /// # Errors
    ///
    /// [`ErrorReason::RevisionMismatch`] if `expected` is set and differs from
    /// the state's revision.
    /// The nodes are not asked whether they could serve it.
    pub async fn apply_spec(
        &self,
        spec_json: String,
        expected: Option<Revision>,
    ) -> Result<Revision, ApiError> {
        let expected_revision = expected.map(|revision| revision.0);
        let mutation = Some(v1::Mutation {
            expected_revision,
            ..new_mutation()
        });
        let request = v1::ApplySpecRequest {
            mutation,
            spec_json,
            force: true,
            trial_ms: None,
        };
        let answer = call!(self, MaintenanceServiceClient, apply_spec, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Replaces the specification, unless it has changed since `spec_revision`.
    pub async fn replace_spec(
        &self,
        spec_json: String,
        spec_revision: Revision,
        force: bool,
        trial: Option<Duration>,
    ) -> Result<Revision, ApiError> {
        let mutation = Some(v1::Mutation {
            expected_spec_revision: Some(spec_revision.0),
            ..new_mutation()
        });
        let request = v1::ApplySpecRequest {
            mutation,
            spec_json,
            force,
            trial_ms: trial.map(millis),
        };
        let answer = call!(self, MaintenanceServiceClient, apply_spec, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Like [`Self::replace_spec`] with a trial, but the change stays only if it is confirmed.
    /// Returns the revision that identifies the trial.
    pub async fn try_spec(
        &self,
        spec_json: String,
        spec_revision: Revision,
        force: bool,
        trial: Duration,
    ) -> Result<Revision, ApiError> {
        let mutation = Some(v1::Mutation {
            expected_spec_revision: Some(spec_revision.0),
            ..new_mutation()
        });
        let request = v1::TrySpecRequest {
            mutation,
            spec_json,
            force,
            trial_ms: millis(trial),
        };
        let answer = call!(self, MaintenanceServiceClient, try_spec, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Ends the trial that began at this revision, and keeps its change.
    pub async fn confirm_trial(&self, trial: Revision) -> Result<Revision, ApiError> {
        let request = v1::ConfirmTrialRequest {
            mutation: Some(new_mutation()),
            trial: trial.0,
        };
        let answer = call!(self, MaintenanceServiceClient, confirm_trial, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Returns the changes that a specification would make, and any refusal. A cluster that is too
    /// old to check yields an empty response.
    pub async fn check_spec(
        &self,
        spec_json: &str,
        force: bool,
    ) -> Result<v1::CheckSpecResponse, ApiError> {
        let request = v1::CheckSpecRequest {
            spec_json: spec_json.to_owned(),
            force,
        };

        let client = self
            .derived(|inner| inner.options.per_node = inner.options.per_node.max(CHECK_TIMEOUT));
        let answer = client.call_with_retries(|channel| {
            let request = request.clone();
            async move {
                match service!(MaintenanceServiceClient, channel)
                    .check_spec(request)
                    .await
                {
                    Err(status) if status.code() == Code::Unimplemented => {
                        Ok(v1::CheckSpecResponse::default())
                    }
                    answer => answer.map(tonic::Response::into_inner),
                }
            }
        });
        answer.await
    }

    /// Returns the current specification and the earlier ones.
    pub async fn specs(&self) -> Result<v1::ListSpecsResponse, ApiError> {
        let request = v1::ListSpecsRequest {
            consistency: self.inner.consistency.into(),
        };
        call!(self, MaintenanceServiceClient, list_specs, request).await
    }

    /// Adds or changes a node.
    pub async fn put_node(&self, node_json: String) -> Result<Revision, ApiError> {
        let request = v1::PutNodeRequest {
            mutation: Some(new_mutation()),
            node_json,
        };
        let answer = call!(self, MembershipServiceClient, put_node, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Removes a node permanently.
    pub async fn retire_node(&self, node: NodeId) -> Result<v1::RetireNodeResponse, ApiError> {
        let request = v1::RetireNodeRequest {
            mutation: Some(new_mutation()),
            node: node.0,
        };
        call!(self, MembershipServiceClient, retire_node, request).await
    }

    pub async fn transfer_leadership(&self, node: NodeId) -> Result<(), ApiError> {
        let request = v1::TransferLeadershipRequest {
            node: node.0,
            dry_run: false,
        };
        let answer = call!(self, MembershipServiceClient, transfer_leadership, request);
        answer.await.map(drop)
    }

    /// Requests that the running drill stop.
    pub async fn abort_drill(&self, reason: &str) -> Result<Revision, ApiError> {
        let request = v1::AbortDrillRequest {
            mutation: Some(new_mutation()),
            reason: reason.to_owned(),
        };
        let answer = call!(self, DrillServiceClient, abort_drill, request);
        Ok(Revision(answer.await?.revision))
    }

    /// Returns the retained drills and the running one, the newest last.
    pub async fn drills(&self) -> Result<Vec<v1::Drill>, ApiError> {
        let request = v1::ListDrillsRequest::default();
        let answer = call!(self, DrillServiceClient, list_drills, request);
        Ok(answer.await?.drills)
    }

    /// Returns a drill with its report; the newest drill if `id` is `None`.
    pub async fn drill(&self, id: Option<DrillId>) -> Result<v1::Drill, ApiError> {
        let request = v1::GetDrillRequest {
            drill: id.map_or(0, |id| id.0),
        };
        let answer = call!(self, DrillServiceClient, get_drill, request);
        let drill = answer.await?.drill;
        drill.ok_or_else(|| {
            ApiError::new(ErrorReason::Unavailable, "the response contains no drill")
        })
    }

    /// Returns all rooms that a node knows, reading every page.
    pub async fn pins(&self) -> Result<Vec<v1::RoomPin>, ApiError> {
        let mut pins = Vec::new();
        let mut after = Vec::new();
        loop {
            let request = v1::ListPinsRequest {
                page_size: 0,
                after: after.clone(),
            };
            let answer = call!(self, SessionServiceClient, list_pins, request);
            let page = answer.await?;
            pins.extend(page.pins);
            if page.next.is_empty() || page.next <= after {
                return Ok(pins);
            }
            after = page.next;
        }
    }

    /// Moves a room to another upstream. Returns the room's upstream after the call.
    pub async fn move_room(&self, room: &[u8], from: &str, to: &str) -> Result<String, ApiError> {
        let request = v1::MoveRoomRequest {
            room: room.to_vec(),
            from: from.to_owned(),
            to: to.to_owned(),
            dry_run: false,
        };
        let answer = call!(self, SessionServiceClient, move_room, request);
        Ok(answer.await?.upstream)
    }

    /// Open connections through each node.
    pub async fn connections(&self) -> Result<Vec<v1::NodeConnections>, ApiError> {
        let request = v1::ListConnectionsRequest {};
        let answer = call!(self, SessionServiceClient, list_connections, request);
        Ok(answer.await?.nodes)
    }
}

/// Returns a mutation with a fresh request id, which all retries of one call share.
pub(super) fn new_mutation() -> v1::Mutation {
    v1::Mutation {
        request_id: random_id(),
        ..v1::Mutation::default()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
