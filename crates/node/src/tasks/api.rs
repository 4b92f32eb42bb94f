//! This node's implementation of the public API, backed by its state, its controller and its consensus.

use super::api_convert::reason;
use super::drill_runner::{ClusterAccess, DrillRunner};
use super::shared::NodeShared;
use super::voters::Voters;
use super::{api_convert, reported};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use twinsite_agents::{NodeRuntime, timing};
use twinsite_api::{
    ApiBackend, ApiError, DrillCall, DrillMessages, ErrorReason, LeaderHint, MoveResponse, Mutation,
    RoomLocation, v1,
};
use twinsite_consensus::{MemberRole, ReadError, TokioRuntime, TransferError};
use twinsite_controller::report::report_interval;
use twinsite_controller::{NodeReport, OperatorAction, OperatorAnswer, OperatorRefusal, OperatorRequest};
use twinsite_model::spec::NodeSpec;
use twinsite_model::{
    CertificateSerial, ClusterSpec, FloatingIpName, MoveRequest, NodeId, NodeName, OperationId, Revision,
    RoomKey, State, UpstreamName, Verdict,
};

/// Maximum wait for this node's state to catch up with a quorum.
const APPLY_MAX: Duration = Duration::from_secs(2);

/// Minimum time for which a confirmed quorum counts, even if voters do not answer meanwhile.
const QUORUM_FRESH_MIN: Duration = Duration::from_secs(1);

/// The backend behind the API services.
pub(super) struct NodeBackend {
    pub(super) shared: Arc<NodeShared>,
    drills: DrillRunner,
}

impl NodeBackend {
    /// Creates the backend. `access` lets the node call its own cluster when it runs a drill.
    pub(super) fn new(shared: Arc<NodeShared>, access: ClusterAccess) -> Self {
        let drills = DrillRunner::new(Arc::clone(&shared), access);
        Self { shared, drills }
    }

    /// Returns the error for a node that does not lead. An unreachable last known leader is not named,
    /// because it may be down.
    fn not_leader(&self, leader: Option<NodeId>) -> ApiError {
        let voters = self.voters();
        if !self.quorum().0 {
            return voters.no_quorum(&self.shared);
        }
        let state = self.shared.raft.state();
        let hint = leader.filter(|leader| voters.heard.contains(leader)).and_then(|leader| {
            let node = state.spec.as_ref()?.node(leader)?;
            Some(LeaderHint { node: leader, name: node.name.to_string(), api: node.api })
        });
        ApiError::not_leader(hint)
    }

    fn voters(&self) -> Voters {
        let heard = self.shared.peers_heard.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Voters::new(self.shared.me, &self.shared.raft.status().borrow(), &heard)
    }

    fn leader(&self) -> Option<NodeId> {
        self.shared.raft.status().borrow().leader
    }

    /// Fails unless this node leads, because only the leader executes operator requests. The error names the leader.
    pub(super) fn require_leader(&self) -> Result<(), ApiError> {
        let (leads, leader) = {
            let status = self.shared.raft.status();
            let status = status.borrow();
            (status.is_leader, status.leader)
        };
        // An isolated leader does not know of its successor. Its refusals would be wrong, and clients take them as final.
        let is_isolated = !self.quorum().0 && !self.voters().are_quorum();
        if leads && !is_isolated { Ok(()) } else { Err(self.not_leader(leader)) }
    }

    async fn operate(
        &self,
        caller: &str,
        mutation: Mutation,
        action: OperatorAction,
    ) -> Result<OperatorAnswer, ApiError> {
        self.require_leader()?;
        let request = OperatorRequest {
            by: caller.to_owned(),
            request: mutation.request,
            expected_revision: mutation.expected_revision,
            action,
        };
        // An isolated leader cannot commit, so limit the caller's wait.
        let timeout = 2 * timing(&self.shared.raft).lease + Duration::from_secs(1);
        match tokio::time::timeout(timeout, self.shared.controller_task.operator(request)).await {
            Err(_) => {
                Err(ApiError::new(ErrorReason::OutcomeUnknown, OperatorRefusal::OutcomeUnknown.to_string()))
            }
            Ok(Err(busy)) => Err(ApiError::new(ErrorReason::Busy, busy.to_string())),
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Ok(Err(refusal))) => Err(self.refused(&refusal)),
        }
    }

    pub(super) async fn change(
        &self,
        caller: &str,
        mutation: Mutation,
        action: OperatorAction,
    ) -> Result<Revision, ApiError> {
        Ok(match self.operate(caller, mutation, action).await? {
            OperatorAnswer::Done { revision }
            | OperatorAnswer::Unchanged { revision }
            | OperatorAnswer::Repeated { revision }
            | OperatorAnswer::Began { revision, .. } => revision,
        })
    }

    fn refused(&self, refusal: &OperatorRefusal) -> ApiError {
        if *refusal == OperatorRefusal::NotLeader {
            return self.not_leader(self.leader().filter(|leader| *leader != self.shared.me));
        }
        ApiError::new(reason(refusal), refusal.to_string())
    }

    pub(super) async fn reports(&self) -> Vec<NodeReport> {
        let state = self.shared.raft.state();
        let look = move |controller: &twinsite_controller::Controller| {
            controller.reports(TokioRuntime::boot_now(), TokioRuntime::wall_now(), &state)
        };
        self.shared.controller_task.inspect(look).await.unwrap_or_default()
    }

    pub(super) async fn heard(&self) -> Option<std::collections::BTreeSet<NodeId>> {
        let state = self.shared.raft.state();
        let look = move |controller: &twinsite_controller::Controller| {
            controller.live_nodes(TokioRuntime::boot_now(), TokioRuntime::wall_now(), &state)
        };
        self.shared.controller_task.inspect(look).await.ok().flatten()
    }
}

#[tonic::async_trait]
impl ApiBackend for NodeBackend {
    fn me(&self) -> (NodeId, NodeName) {
        (self.shared.me, self.shared.name.clone())
    }

    fn local_state(&self) -> Arc<State> {
        self.shared.raft.state()
    }

    async fn linearizable(&self) -> Result<Arc<State>, ApiError> {
        let index = self.shared.raft.read_index().await.map_err(|error| match error {
            ReadError::NotLeader { leader } => self.not_leader(leader),
            ReadError::NoQuorum => self.voters().no_quorum(&self.shared),
            ReadError::Stopped(why) => ApiError::new(ErrorReason::Unavailable, why.to_string()),
        })?;
        let caught_up = self.shared.raft.wait_applied(index, APPLY_MAX).await;
        caught_up.map_err(|error| ApiError::new(ErrorReason::Unavailable, error.to_string()))?;
        // The first leader after `init`, `restore` or `recover` commits the specification and the generation in a moment.
        let is_complete =
            |state: &State| state.spec.is_some() && state.generation >= self.shared.raft.generation();
        if !is_complete(&self.shared.raft.state()) {
            let (_, mut changes) = self.shared.raft.subscribe();
            let complete =
                async { while !is_complete(&self.shared.raft.state()) && changes.next().await.is_ok() {} };
            tokio::time::timeout(APPLY_MAX, complete).await.ok();
        }
        Ok(self.shared.raft.state())
    }

    async fn health(&self) -> v1::ClusterHealth {
        let (reports, heard) = (self.reports().await, self.heard().await);
        let state = self.shared.raft.state();
        let status = self.shared.raft.status().borrow().clone();
        let name = |node: NodeId| api_convert::node_name(&state, node);
        let members = status.members.iter().map(|(node, member)| v1::Member {
            id: node.0,
            name: name(*node),
            address: member.address.clone(),
            votes: member.role == MemberRole::Voter,
            leads: status.leader == Some(*node),
            heard: heard.as_ref().map(|heard| heard.contains(node)),
            matched: member.matched.map(|index| index.0),
        });
        let voters: Vec<_> = status.voters().collect();
        let tolerated = heard.as_ref().map(|heard| {
            let alive = voters.iter().filter(|voter| heard.contains(voter)).count();
            u32::try_from(alive.saturating_sub(voters.len() / 2 + 1)).unwrap_or(u32::MAX)
        });
        let leader = status.leader.and_then(|leader| state.spec.as_ref()?.node(leader).cloned());
        v1::ClusterHealth {
            node: self.shared.me.0,
            node_name: self.shared.name.to_string(),
            leader: status.leader.map(|leader| leader.0),
            leader_name: status.leader.map(name).unwrap_or_default(),
            leader_address: leader.map(|leader| leader.api.to_string()).unwrap_or_default(),
            term: status.term,
            members: members.collect(),
            tolerated_failures: tolerated,
            truths: reported::truths(&state, &reports),
            redis_problems: reported::redis_problems(&state, &reports),
            redis: reported::redis_servers(&state, &reports),
            hears: self
                .voters()
                .heard
                .iter()
                .filter(|node| **node != self.shared.me)
                .map(|node| node.0)
                .collect(),
        }
    }

    async fn refresh_upstreams(&self, upstreams: &mut [v1::UpstreamState]) {
        let state = self.shared.raft.state();
        let look = move |controller: &twinsite_controller::Controller| {
            let (now, wall) = (TokioRuntime::boot_now(), TokioRuntime::wall_now());
            (controller.upstream_evidence(now, wall, &state), controller.reports(now, wall, &state))
        };
        let (evidence, reports) = self.shared.controller_task.inspect(look).await.unwrap_or_default();
        reported::refresh_upstreams(upstreams, evidence, &reports);
    }

    fn quorum(&self) -> (bool, Option<Duration>) {
        let timing = timing(&self.shared.raft);
        let (known, age) =
            (self.shared.quorum.is_known::<TokioRuntime>(&timing), self.shared.quorum.age::<TokioRuntime>());
        // On a busy machine voters may answer late, while the leader goes on confirming its quorum.
        let fresh = (2 * report_interval(&timing)).max(QUORUM_FRESH_MIN);
        let is_fresh = age.is_some_and(|age| age < fresh);
        (known && (is_fresh || self.voters().are_quorum()), age)
    }

    async fn explain(
        &self,
        ip: FloatingIpName,
        consistency: v1::Consistency,
    ) -> Result<v1::Explanation, ApiError> {
        if consistency != v1::Consistency::Local {
            self.require_leader()?;
        }
        let state = self.shared.raft.state();
        let (looked_at, wanted) = (Arc::clone(&state), ip.clone());
        let look = move |controller: &twinsite_controller::Controller| {
            controller.explain(TokioRuntime::boot_now(), TokioRuntime::wall_now(), &looked_at, &wanted)
        };
        let explained = self.shared.controller_task.inspect(look).await;
        let explained = explained.map_err(|busy| ApiError::new(ErrorReason::Busy, busy.to_string()))?;
        let unknown =
            || ApiError::new(ErrorReason::UnknownFloatingIp, format!("there is no floating IP `{ip}`"));
        let explanation = api_convert::explanation(&state, &explained.ok_or_else(unknown)?);
        if self.quorum().0 {
            return Ok(explanation);
        }
        Ok(api_convert::without_quorum(explanation, self.voters().no_quorum(&self.shared).message))
    }

    async fn move_ip(
        &self,
        caller: &str,
        mutation: Mutation,
        request: MoveRequest,
        plan_only: bool,
    ) -> Result<MoveResponse, ApiError> {
        self.require_leader()?;
        let state = self.shared.raft.state();
        if plan_only {
            let looked_at = Arc::clone(&state);
            let look = move |controller: &twinsite_controller::Controller| {
                controller.plan(TokioRuntime::boot_now(), TokioRuntime::wall_now(), &looked_at, &request)
            };
            let planned = self.shared.controller_task.inspect(look).await;
            let planned = planned.map_err(|busy| ApiError::new(ErrorReason::Busy, busy.to_string()))?;
            let plan = planned.map_err(|refusal| self.refused(&refusal))?;
            let plan = Some(api_convert::plan(&state, &plan));
            return Ok(MoveResponse { operation: None, revision: state.revision, plan });
        }
        let answer = self.operate(caller, mutation, OperatorAction::Move(request)).await?;
        Ok(match answer {
            OperatorAnswer::Began { operation, revision } => {
                MoveResponse { operation: Some(operation), revision, plan: None }
            }
            // The original request started a move, and a move's id is the revision at which it began.
            OperatorAnswer::Repeated { revision } => {
                MoveResponse { operation: Some(OperationId(revision.0)), revision, plan: None }
            }
            OperatorAnswer::Done { revision } | OperatorAnswer::Unchanged { revision } => {
                MoveResponse { operation: None, revision, plan: None }
            }
        })
    }

    async fn abort(
        &self,
        caller: &str,
        mutation: Mutation,
        ip: FloatingIpName,
        reason: String,
    ) -> Result<Revision, ApiError> {
        self.change(caller, mutation, OperatorAction::Abort { ip, detail: reason }).await
    }

    async fn pause(
        &self,
        caller: &str,
        mutation: Mutation,
        duration: Option<Duration>,
        reason: String,
    ) -> Result<Revision, ApiError> {
        self.change(caller, mutation, OperatorAction::Pause { duration, reason }).await
    }

    async fn resume(&self, caller: &str, mutation: Mutation) -> Result<Revision, ApiError> {
        self.change(caller, mutation, OperatorAction::Resume).await
    }

    async fn set_drain(
        &self,
        caller: &str,
        mutation: Mutation,
        upstream: UpstreamName,
        draining: bool,
        timeout: Option<Duration>,
    ) -> Result<Revision, ApiError> {
        self.change(caller, mutation, OperatorAction::SetDrain { upstream, draining, timeout }).await
    }

    async fn reset_breaker(&self, caller: &str, mutation: Mutation) -> Result<Revision, ApiError> {
        self.change(caller, mutation, OperatorAction::ResetBreaker).await
    }

    async fn switch_redis(
        &self,
        caller: &str,
        mutation: Mutation,
        to: NodeId,
        reason: String,
    ) -> Result<Revision, ApiError> {
        self.change(caller, mutation, OperatorAction::SwitchRedis { to, why: reason }).await
    }

    async fn apply_spec(
        &self,
        caller: &str,
        mutation: Mutation,
        spec: ClusterSpec,
    ) -> Result<Revision, ApiError> {
        self.change(caller, mutation, OperatorAction::ApplySpec(Arc::new(spec))).await
    }

    async fn put_node(&self, caller: &str, mutation: Mutation, node: NodeSpec) -> Result<Revision, ApiError> {
        self.change(caller, mutation, OperatorAction::PutNode(node)).await
    }

    async fn retire_node(
        &self,
        caller: &str,
        mutation: Mutation,
        node: NodeId,
    ) -> Result<(Revision, bool), ApiError> {
        self.remove_member(caller, mutation, node).await
    }

    fn next_node_id(&self) -> NodeId {
        self.unused_node_id()
    }

    async fn certificates(&self) -> Result<v1::ListCertificatesResponse, ApiError> {
        self.require_leader()?;
        Ok(self.list_certificates().await)
    }

    async fn withdraw_certificate(
        &self,
        caller: &str,
        mutation: Mutation,
        serial: CertificateSerial,
        reason: String,
    ) -> Result<Revision, ApiError> {
        self.change(caller, mutation, OperatorAction::WithdrawCertificate { serial, reason }).await
    }

    async fn install_certificate(
        &self,
        caller: &str,
        files: v1::InstallCertificateRequest,
    ) -> Result<v1::InstallCertificateResponse, ApiError> {
        self.take_certificate(caller, files).await
    }

    async fn server_certificates(&self) -> Result<v1::ListServerCertificatesResponse, ApiError> {
        let state = self.linearizable().await?;
        Ok(self.list_server_certificates(&state).await)
    }

    async fn renew_server_certificates(
        &self,
        caller: &str,
        mutation: Mutation,
        hosts: Vec<String>,
    ) -> Result<Revision, ApiError> {
        self.request_renewal(caller, mutation, &hosts).await
    }

    async fn import_server_certificate(
        &self,
        caller: &str,
        mutation: Mutation,
        chain: String,
        key: String,
    ) -> Result<Revision, ApiError> {
        self.import(caller, mutation, &chain, key).await
    }

    async fn transfer_leadership(&self, caller: &str, node: NodeId) -> Result<(), ApiError> {
        self.require_leader()?;
        if node == self.shared.me {
            return Ok(());
        }
        tracing::info!(%node, by = caller, "transferring leadership");
        self.shared.raft.transfer_leadership(node).await.map_err(|error| match error {
            TransferError::NotLeader { leader } => self.not_leader(leader),
            TransferError::NotVoter(_) => ApiError::new(ErrorReason::UnknownNode, error.to_string()),
            other => ApiError::new(ErrorReason::Unavailable, other.to_string()),
        })
    }

    async fn run_drill(&self, caller: &str, call: DrillCall) -> Result<DrillMessages, ApiError> {
        self.drills.run(caller, call).await
    }

    async fn abort_drill(
        &self,
        caller: &str,
        mutation: Mutation,
        reason: String,
    ) -> Result<Revision, ApiError> {
        self.change(caller, mutation, OperatorAction::StopDrill { reason }).await
    }

    async fn move_room(
        &self,
        caller: &str,
        room: RoomKey,
        from: UpstreamName,
        to: UpstreamName,
    ) -> Result<UpstreamName, ApiError> {
        let state = self.shared.raft.state();
        if state.verdict(&to) != Verdict::Healthy {
            let why = format!("{to} is {}, so no room can move there", state.verdict(&to).as_str());
            return Err(ApiError::new(ErrorReason::RuleForbids, why));
        }
        tracing::info!(%room, %from, %to, caller, "moving room");
        let placed = self.shared.sessions.place(room, to, Some(from)).await;
        placed.map(|placed| placed.upstream).map_err(|why| ApiError::new(ErrorReason::Busy, why.to_string()))
    }

    fn pins(&self) -> Vec<RoomLocation> {
        let mut participants = BTreeMap::<RoomKey, u32>::new();
        for counts in self.shared.sessions.connections().into_values() {
            for (room, count) in counts.rooms {
                *participants.entry(room).or_default() += count;
            }
        }
        let known = self.shared.sessions.snapshot().into_iter().map(|update| RoomLocation {
            participants: participants.get(&update.room).copied().unwrap_or(0),
            room: update.room,
            upstream: update.pin.upstream,
            token: update.pin.token,
        });
        let mut places: Vec<_> = known.collect();
        places.sort_by_key(|place| place.room);
        places
    }

    fn connections(&self) -> v1::ListConnectionsResponse {
        let state = self.shared.raft.state();
        let nodes =
            self.shared.sessions.connections().into_iter().map(|(node, counts)| v1::NodeConnections {
                node: node.0,
                node_name: api_convert::node_name(&state, node),
                rooms: u32::try_from(counts.rooms.len()).unwrap_or(u32::MAX),
                upstreams: counts
                    .upstreams
                    .into_iter()
                    .map(|(upstream, connections)| v1::UpstreamConnections {
                        upstream: upstream.to_string(),
                        connections,
                    })
                    .collect(),
            });
        v1::ListConnectionsResponse { nodes: nodes.collect() }
    }
}
