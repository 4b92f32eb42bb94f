//! This node's implementation of the public API, backed by its state, its controller and its
//! consensus.

pub(crate) mod callers;
mod certificates;
pub(crate) mod convert;
pub(crate) mod headline;
pub(crate) mod health;
mod hosts;
mod margins;
mod members;
mod new_addresses;
mod reported;
pub(crate) mod voters;

use super::drills::follower;
use super::drills::runner::{ClusterAccess, DrillRunner, live_scenarios, reject_repetition};
use super::shared::NodeShared;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use twinsite_api::{
    ApiBackend, ApiError, CallerAccess, ClientOptions, DrillCall, DrillMessages, DrillUpdates,
    ErrorReason, LeaderHint, MoveResponse, Mutation, RoomLocation, v1,
};
use twinsite_cluster_tasks::{NodeRuntime, PeerRpc as _, timing};
use twinsite_consensus::{LogIndex, ReadError, TokioRuntime, TransferError};
use twinsite_controller::report::report_interval;
use twinsite_controller::{
    Contact, Contacts, Controller, NodeReport, OperatorAction, OperatorAnswer, OperatorRefusal,
    OperatorRequest,
};
use twinsite_model::{
    CertificateSerial, ClusterSpec, DrillId, FloatingIpName, MoveRequest, NodeId, NodeName,
    OperationId, Refusal, Revision, RoomKey, State, UpstreamName, Verdict,
};
use twinsite_node_config::config::NodeConfig;
use voters::Voters;

/// Maximum wait for this node's state to catch up with a quorum.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a follower's request of a read index from the leader.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// Minimum time for which a confirmed quorum counts, even if voters do not answer meanwhile.
const QUORUM_FRESH_MIN: Duration = Duration::from_secs(1);

/// The backend behind the API services.
pub(super) struct NodeBackend {
    pub(super) shared: Arc<NodeShared>,
    access: Arc<ClusterAccess>,
    drills: Arc<DrillRunner>,
    config: Arc<NodeConfig>,
    /// Held while this host is inspected.
    host_check: Arc<tokio::sync::Mutex<()>>,
}

impl NodeBackend {
    /// Creates the backend. `access` lets the node call its own cluster, to forward calls and to
    /// run drills.
    pub(super) fn new(shared: Arc<NodeShared>, access: ClusterAccess, config: NodeConfig) -> Self {
        let access = Arc::new(access);
        let drills = Arc::new(DrillRunner::new(Arc::clone(&shared), Arc::clone(&access)));
        Self {
            shared,
            access,
            drills,
            config: Arc::new(config),
            host_check: Arc::default(),
        }
    }

    /// Returns the error for a node that does not lead. An unreachable last known leader is not
    /// named, because it may be down.
    fn not_leader(&self, leader: Option<NodeId>) -> ApiError {
        let voters = self.voters();
        if !self.has_quorum() {
            return voters.no_quorum(&self.shared);
        }

        let state = self.shared.node.raft.state();
        let hint = leader
            .filter(|leader| voters.heard.contains(leader))
            .and_then(|leader| {
                let node = state.spec.as_ref()?.node(leader)?;
                Some(LeaderHint {
                    node: leader,
                    name: node.name.to_string(),
                    api: node.api,
                })
            });
        ApiError::not_leader(hint)
    }

    fn has_quorum(&self) -> bool {
        let (is_known, _age) = self.quorum();
        is_known
    }

    fn voters(&self) -> Voters {
        Voters::of(&self.shared)
    }

    fn leader(&self) -> Option<NodeId> {
        self.shared.node.raft.status().borrow().leader
    }

    /// Fails unless a quorum confirms that this node leads. Returns the confirmed state.
    pub(super) async fn confirm_leadership(&self) -> Result<Arc<State>, ApiError> {
        self.require_leader()?;
        self.linearizable().await
    }

    /// Returns the log index that a linearizable read must wait for.
    async fn read_index(&self) -> Result<LogIndex, ApiError> {
        let leader = match self.shared.node.raft.read_index().await {
            Ok(index) => return Ok(index),
            Err(ReadError::NotLeader { leader }) => leader,
            Err(ReadError::NoQuorum) => return Err(self.no_quorum()),
            Err(ReadError::Stopped(why)) => {
                return Err(ApiError::new(ErrorReason::Unavailable, why.to_string()));
            }
        };

        let reachable = leader.filter(|leader| self.shared.node.reachable_nodes().contains(leader));
        let Some(leader) = reachable else {
            return Err(self.not_leader(None));
        };

        self.shared
            .node
            .peers
            .read_index(leader, READ_INDEX_TIMEOUT)
            .await
            .map_err(|_| self.not_leader(None))
    }

    /// Passes an operator's action to the controller, and waits for its commit. A dry run only
    /// checks it.
    ///
    /// Fails on a follower. After the error `OutcomeUnknown`, the action may still take effect.
    async fn submit_action(
        &self,
        caller: &str,
        mutation: Mutation,
        action: OperatorAction,
    ) -> Result<OperatorAnswer, ApiError> {
        // Without a quorum, the caller gets a certain refusal instead of an unknown outcome.
        let state = self.confirm_leadership().await?;
        let Mutation {
            request: request_id,
            expected_revision,
            preconditions,
            dry_run,
        } = mutation;
        let request = OperatorRequest {
            by: caller.to_owned(),
            request: request_id,
            expected_revision,
            preconditions,
            action,
        };

        // A dry run fails with the refusal that the action would get. Otherwise it reports no
        // change.
        if dry_run {
            let check = move |controller: &Controller, state: &State| {
                controller.dry_run(
                    TokioRuntime::boot_now(),
                    TokioRuntime::wall_now(),
                    state,
                    &request,
                )
            };
            self.query(check).await?;
            return Ok(OperatorAnswer::Unchanged {
                revision: state.revision,
            });
        }

        // A leader that is cut off from now on cannot commit, so the caller's wait is limited.
        let timeout = 2 * timing(&self.shared.node.raft).lease + Duration::from_secs(1);
        let submission = self.shared.node.controller_task.operator(request);
        let Ok(delivery) = tokio::time::timeout(timeout, submission).await else {
            // The proposal may be in the log, and may still commit.
            return Err(ApiError::new(
                ErrorReason::OutcomeUnknown,
                OperatorRefusal::OutcomeUnknown.to_string(),
            ));
        };

        let verdict =
            delivery.map_err(|busy| ApiError::new(ErrorReason::Busy, busy.to_string()))?;
        verdict.map_err(|refusal| self.refusal_error(&refusal))
    }

    /// Asks the controller a question that may have to wait for first reports. The question gets
    /// the newest state.
    async fn query<T, Q>(&self, query: Q) -> Result<T, ApiError>
    where
        T: Send + 'static,
        Q: FnOnce(&Controller, &State) -> Result<T, OperatorRefusal> + Clone + Send + 'static,
    {
        let raft = self.shared.node.raft.clone();
        let answer = self
            .shared
            .node
            .controller_task
            .query(move |controller| query(controller, &raft.state()))
            .await;
        let answer = answer.map_err(|busy| ApiError::new(ErrorReason::Busy, busy.to_string()))?;
        answer.map_err(|refusal| self.refusal_error(&refusal))
    }

    /// Returns the steps that a move would take, and any refusal, without beginning it.
    async fn plan_move(&self, request: MoveRequest) -> Result<MoveResponse, ApiError> {
        let state = self.confirm_leadership().await?;
        let plan = move |controller: &Controller, state: &State| {
            controller.plan(
                TokioRuntime::boot_now(),
                TokioRuntime::wall_now(),
                state,
                &request,
            )
        };

        let plan = self.query(plan).await?;
        Ok(MoveResponse {
            operation: None,
            revision: state.revision,
            plan: Some(convert::plan(&state, &plan)),
        })
    }

    fn refusal_error(&self, refusal: &OperatorRefusal) -> ApiError {
        if *refusal == OperatorRefusal::NotLeader {
            return self.not_leader(
                self.leader()
                    .filter(|leader| *leader != self.shared.node.me),
            );
        }
        convert::refusal(&self.local_state(), refusal)
    }

    /// Returns the reports of all nodes that are not silent. Fails while this node cannot know them
    /// all.
    async fn complete_reports(&self) -> Result<Vec<NodeReport>, ApiError> {
        self.query(|controller, state| {
            let contacts =
                controller.contacts(TokioRuntime::boot_now(), TokioRuntime::wall_now(), state);
            let contacts = contacts.ok_or(OperatorRefusal::NotLeader)?;
            let awaits_report = contacts
                .values()
                .any(|contact| contact.awaited_until().is_some());
            if awaits_report {
                return Err(OperatorRefusal::LeaderYoung);
            }
            Ok(contacts.into_values().filter_map(Contact::heard).collect())
        })
        .await
    }

    /// Returns the present contact with each node; `None` unless this node leads.
    async fn contacts(&self) -> Option<Contacts> {
        let state = self.shared.node.raft.state();
        let read = move |controller: &Controller| {
            controller.contacts(TokioRuntime::boot_now(), TokioRuntime::wall_now(), &state)
        };
        self.shared.node.controller_task.inspect(read).await.ok()?
    }
}

impl ApiBackend for NodeBackend {
    fn me(&self) -> (NodeId, NodeName) {
        (self.shared.node.me, self.shared.name.clone())
    }

    fn local_state(&self) -> Arc<State> {
        self.shared.node.raft.state()
    }

    fn now(&self) -> twinsite_model::WallTime {
        TokioRuntime::wall_now()
    }

    fn require_leader(&self) -> Result<(), ApiError> {
        let (leads, leader) = {
            let status = self.shared.node.raft.status();
            let status = status.borrow();
            (status.is_leader, status.leader)
        };

        // An isolated leader does not know of its successor. Its refusals would be wrong, and
        // clients take them as final.
        let is_isolated = !self.has_quorum() && !self.voters().are_quorum();
        if leads && !is_isolated {
            Ok(())
        } else {
            Err(self.not_leader(leader))
        }
    }

    fn forwarding(&self) -> ClientOptions {
        self.access.options(Vec::new())
    }

    fn no_quorum(&self) -> ApiError {
        self.voters().no_quorum(&self.shared)
    }

    fn linearizable(&self) -> BoxFuture<'_, Result<Arc<State>, ApiError>> {
        async move {
            let index = self.read_index().await?;
            let caught_up = self
                .shared
                .node
                .raft
                .wait_applied(index, APPLY_TIMEOUT)
                .await;
            caught_up
                .map_err(|error| ApiError::new(ErrorReason::Unavailable, error.to_string()))?;

            // The first leader after `init`, `restore` or `recover` commits the specification and the
            // generation in a moment.
            let is_complete = |state: &State| {
                state.spec.is_some() && state.generation >= self.shared.node.raft.generation()
            };
            if !is_complete(&self.shared.node.raft.state()) {
                let (_, mut changes) = self.shared.node.raft.subscribe();
                let complete = async {
                    while !is_complete(&self.shared.node.raft.state()) {
                        if changes.next().await.is_err() {
                            break;
                        }
                    }
                };
                tokio::time::timeout(APPLY_TIMEOUT, complete).await.ok();
            }

            Ok(self.shared.node.raft.state())
        }
        .boxed()
    }

    fn health(&self) -> BoxFuture<'_, v1::ClusterHealth> {
        self.cluster_health().boxed()
    }

    fn refresh_upstreams<'a>(
        &'a self,
        upstreams: &'a mut [v1::UpstreamState],
    ) -> BoxFuture<'a, ()> {
        async move {
            let state = self.shared.node.raft.state();
            let read = move |controller: &Controller| {
                let now = TokioRuntime::boot_now();
                let wall = TokioRuntime::wall_now();
                (
                    controller.upstream_evidence(now, wall, &state),
                    controller.reports(now, wall, &state),
                )
            };

            let (evidence, reports) = self
                .shared
                .node
                .controller_task
                .inspect(read)
                .await
                .unwrap_or_default();
            reported::refresh_upstreams(upstreams, evidence, &reports);
        }
        .boxed()
    }

    fn quorum(&self) -> (bool, Option<Duration>) {
        let timing = timing(&self.shared.node.raft);
        let known = self.shared.node.quorum.is_known::<TokioRuntime>(&timing);
        let age = self.shared.node.quorum.age::<TokioRuntime>();
        // On a busy machine voters may answer late, while the leader goes on confirming its quorum.
        let fresh = (2 * report_interval(&timing)).max(QUORUM_FRESH_MIN);
        let is_fresh = age.is_some_and(|age| age < fresh);
        (known && (is_fresh || self.voters().are_quorum()), age)
    }

    /// Explains who owns an address, why it does not move, and what a failover would do. Only the
    /// leader responds, unless the caller asks for this node's local view.
    ///
    /// A follower's local view rests on the committed state alone, without the nodes' reports.
    fn explain(
        &self,
        ip: FloatingIpName,
        consistency: v1::Consistency,
    ) -> BoxFuture<'_, Result<v1::Explanation, ApiError>> {
        async move {
            let is_local = consistency == v1::Consistency::Local;
            let state = if is_local {
                self.shared.node.raft.state()
            } else {
                self.confirm_leadership().await?
            };

            let snapshot = Arc::clone(&state);
            let wanted = ip.clone();
            let read = move |controller: &Controller| {
                controller.explain(
                    TokioRuntime::boot_now(),
                    TokioRuntime::wall_now(),
                    &snapshot,
                    &wanted,
                )
            };

            // Unlike `query`, `inspect` does not wait for a new leader's first reports.
            let explained = self.shared.node.controller_task.inspect(read).await;
            let explained =
                explained.map_err(|busy| ApiError::new(ErrorReason::Busy, busy.to_string()))?;
            let unknown = || {
                ApiError::new(
                    ErrorReason::UnknownFloatingIp,
                    format!("there is no floating IP `{ip}`"),
                )
            };
            let explanation = convert::explanation(&state, &explained.ok_or_else(unknown)?);
            if !is_local || self.has_quorum() {
                return Ok(explanation);
            }

            // Without a quorum no move is possible, and the reports behind the forecast are stale.
            Ok(convert::without_quorum(
                explanation,
                self.no_quorum().message,
            ))
        }
        .boxed()
    }

    /// Begins a move, and does not wait for its end. A dry run or `plan_only` returns its plan
    /// instead.
    ///
    /// The caller follows the move by the id in `operation`, which is `None` if no move began.
    fn move_ip<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        request: MoveRequest,
        plan_only: bool,
    ) -> BoxFuture<'a, Result<MoveResponse, ApiError>> {
        async move {
            // A dry run fails as the real move would, whereas a plan only names the refusal. In a dry
            // run, `submit_action` only checks.
            if mutation.dry_run && !plan_only {
                self.submit_action(
                    caller,
                    mutation.clone(),
                    OperatorAction::Move(request.clone()),
                )
                .await?;
            }

            if plan_only || mutation.dry_run {
                return self.plan_move(request).await;
            }

            let answer = self
                .submit_action(caller, mutation, OperatorAction::Move(request))
                .await?;

            let (operation, revision) = match answer {
                OperatorAnswer::Began {
                    operation,
                    revision,
                } => (Some(operation), revision),
                // This is a retry. The original request started a move, and a move's id is the revision
                // at which it began.
                OperatorAnswer::Repeated { revision } => (Some(OperationId(revision.0)), revision),
                // All kinds of action share the type of the answer. These two name no move.
                OperatorAnswer::Done { revision } | OperatorAnswer::Unchanged { revision } => {
                    (None, revision)
                }
            };

            Ok(MoveResponse {
                operation,
                revision,
                plan: None,
            })
        }
        .boxed()
    }

    fn change<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        action: OperatorAction,
    ) -> BoxFuture<'a, Result<Revision, ApiError>> {
        async move {
            Ok(match self.submit_action(caller, mutation, action).await? {
                OperatorAnswer::Done { revision }
                | OperatorAnswer::Unchanged { revision }
                | OperatorAnswer::Repeated { revision }
                | OperatorAnswer::Began { revision, .. } => revision,
            })
        }
        .boxed()
    }

    fn retire_node<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        node: NodeId,
    ) -> BoxFuture<'a, Result<(Revision, bool), ApiError>> {
        self.remove_member(caller, mutation, node).boxed()
    }

    fn next_node_id(&self) -> NodeId {
        self.unused_node_id()
    }

    fn certificates(&self) -> BoxFuture<'_, Result<v1::ListCertificatesResponse, ApiError>> {
        async move {
            self.require_leader()?;
            self.list_certificates().await
        }
        .boxed()
    }

    fn exclusions(&self) -> v1::ListExclusionsResponse {
        self.list_exclusions()
    }

    fn withdraw_certificate<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        serial: CertificateSerial,
        reason: String,
    ) -> BoxFuture<'a, Result<Revision, ApiError>> {
        self.withdraw(caller, mutation, serial, reason).boxed()
    }

    fn install_certificate<'a>(
        &'a self,
        caller: &'a str,
        files: v1::InstallCertificateRequest,
    ) -> BoxFuture<'a, Result<v1::InstallCertificateResponse, ApiError>> {
        self.switch_certificate(caller, files).boxed()
    }

    fn server_certificates(
        &self,
    ) -> BoxFuture<'_, Result<v1::ListServerCertificatesResponse, ApiError>> {
        async move {
            let state = self.confirm_leadership().await?;
            Ok(self.list_server_certificates(&state).await)
        }
        .boxed()
    }

    fn renew_server_certificates<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        hosts: Vec<String>,
    ) -> BoxFuture<'a, Result<Revision, ApiError>> {
        async move { self.request_renewal(caller, mutation, &hosts).await }.boxed()
    }

    fn import_server_certificate<'a>(
        &'a self,
        caller: &'a str,
        mutation: Mutation,
        chain: String,
        key: String,
    ) -> BoxFuture<'a, Result<Revision, ApiError>> {
        async move { self.import(caller, mutation, &chain, key).await }.boxed()
    }

    /// Makes another voter the leader. Only the present leader can do that, and naming itself
    /// succeeds without a change.
    ///
    /// The target must have caught up with the log, and must respond to a large ping. Small
    /// heartbeats would also pass a path that drops log entries. A dry run checks neither
    /// condition.
    fn transfer_leadership<'a>(
        &'a self,
        caller: &'a str,
        node: NodeId,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        async move {
            self.confirm_leadership().await?;

            let status = self.shared.node.raft.status();
            let is_voter = status.borrow().voters().any(|voter| voter == node);
            if !is_voter {
                let problem = format!(
                    "{} has no vote, so it cannot lead",
                    self.local_state().node_name(node)
                );
                return Err(ApiError::new(ErrorReason::UnknownNode, problem));
            }

            if dry_run || node == self.shared.node.me {
                return Ok(());
            }

            tracing::info!(%node, by = caller, "transferring leadership");
            let transfer = twinsite_cluster_tasks::transfer_leadership_to(
                &self.shared.node.raft,
                &self.shared.node.peers,
                node,
            );

            // The consensus knows nodes only by id, and operators by name.
            let name = self.shared.node.raft.state().node_name(node);
            let text = |error: TransferError| {
                error
                    .to_string()
                    .replacen(&format!("node {node}"), &name, 1)
            };

            transfer.await.map_err(|error| match error {
                TransferError::NotLeader { leader } => self.not_leader(leader),
                TransferError::NotVoter(_) => ApiError::new(ErrorReason::UnknownNode, text(error)),
                other => ApiError::new(ErrorReason::Unavailable, text(other)),
            })
        }
        .boxed()
    }

    fn run_drill<'a>(
        &'a self,
        caller: &'a str,
        access: CallerAccess,
        call: DrillCall,
    ) -> BoxFuture<'a, Result<DrillMessages, ApiError>> {
        async move {
            if let Some(id) = &call.mutation.request {
                reject_repetition(&*self.linearizable().await?, id)?;
            }
            // A separate task, because a caller that disconnects must not leave a registered drill
            // without its run.
            let drills = Arc::clone(&self.drills);
            let caller = caller.to_owned();
            let started =
                tokio::spawn(async move { drills.run(&caller, access, call).await }.boxed()).await;
            started.map_err(|error| ApiError::new(ErrorReason::Unavailable, error.to_string()))?
        }
        .boxed()
    }

    fn follow_drill(&self, drill: DrillId) -> DrillUpdates {
        follower::follow(Arc::clone(&self.drills), drill)
    }

    fn scenarios(&self) -> Vec<v1::Scenario> {
        live_scenarios()
    }

    /// Moves a placed room from `from` to the healthy upstream `to`. Returns the upstream that has
    /// the room afterwards, or `from` in a dry run.
    ///
    /// The participants are disconnected, and reconnect to the new upstream. The session store
    /// makes the change, so this node need not lead. A failure of that store becomes `Busy`.
    fn move_room<'a>(
        &'a self,
        caller: &'a str,
        room: RoomKey,
        from: UpstreamName,
        to: UpstreamName,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<UpstreamName, ApiError>> {
        async move {
            let state = self.shared.node.raft.state();
            let Some(target) = state.spec.as_ref().and_then(|spec| spec.upstream(&to)) else {
                return Err(ApiError::new(
                    ErrorReason::UnknownUpstream,
                    Refusal::UnknownUpstream(to).to_string(),
                ));
            };

            // Without this check, `place` would create a pin for an unknown room.
            let is_placed = self.shared.sessions.is_placed(room).await;
            if !is_placed.map_err(|why| ApiError::new(ErrorReason::Busy, why.to_string()))? {
                let problem = format!("room {room} is not placed: ListPins lists the rooms");
                return Err(ApiError::new(ErrorReason::UnknownRoom, problem));
            }
            if state.verdict(&to) != Verdict::Healthy {
                let why = format!(
                    "{to} is {}, so no room can move there",
                    state.verdict(&to).as_str()
                );
                return Err(ApiError::new(ErrorReason::RuleForbids, why));
            }
            if state.lacks_media(&target.media_nodes) {
                let why = format!("{to} has no working media node, so no room can move there");
                return Err(ApiError::new(ErrorReason::RuleForbids, why));
            }

            if dry_run {
                return Ok(from);
            }

            tracing::info!(%room, %from, %to, caller, "moving room");
            // The room leaves only `from`. If it has moved elsewhere meanwhile, it stays there.
            let placed = self.shared.sessions.place(room, to, Some(from)).await;
            placed
                .map(|placed| placed.upstream)
                .map_err(|why| ApiError::new(ErrorReason::Busy, why.to_string()))
        }
        .boxed()
    }

    fn pins(&self) -> Vec<RoomLocation> {
        let mut participants = BTreeMap::<RoomKey, u32>::new();
        for counts in self.shared.sessions.connections().into_values() {
            for (room, count) in counts.rooms {
                *participants.entry(room).or_default() += count;
            }
        }

        let known = self
            .shared
            .sessions
            .snapshot()
            .into_iter()
            .map(|update| RoomLocation {
                participants: participants.get(&update.room).copied().unwrap_or(0),
                room: update.room,
                upstream: update.pin.upstream,
                token: update.pin.token,
            });
        let mut places: Vec<_> = known.collect();
        places.sort_by_key(|place| place.room);
        places
    }

    fn traffic(&self) -> v1::GetTrafficResponse {
        self.shared.traffic_history.response()
    }

    fn check_hosts(
        &self,
        request: v1::CheckHostsRequest,
        wanted: Option<ClusterSpec>,
    ) -> BoxFuture<'_, Vec<v1::HostCheck>> {
        self.ask_hosts(request, wanted).boxed()
    }

    fn connections(&self) -> v1::ListConnectionsResponse {
        let state = self.shared.node.raft.state();
        let nodes = self
            .shared
            .sessions
            .connections()
            .into_iter()
            .map(|(node, counts)| v1::NodeConnections {
                node: node.0,
                node_name: state.node_name(node),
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
        v1::ListConnectionsResponse {
            nodes: nodes.collect(),
        }
    }
}
