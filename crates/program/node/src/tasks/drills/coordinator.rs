//! The leader's handling of drill requests, and the client that reaches the leader from any node.

use crate::peer::{DrillStartRequest, EndedDrill, PeerClient};
use crate::tasks::Raft;
use crate::tasks::api::convert::refusal as refused;
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_api::{ApiError, ErrorReason};
use twinsite_cluster_tasks::{ControllerHandle, NodeRuntime, timing};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::{OperatorAction, OperatorAnswer, OperatorRefusal, OperatorRequest};
use twinsite_model::node_as_author;
use twinsite_model::{Command, DrillId, NodeId, RequestId};

/// Pause before retrying with the current leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts and ends drills while this node leads.
#[derive(Clone)]
pub struct DrillCoordinator {
    me: NodeId,
    controller_task: ControllerHandle,
    raft: Raft,
}

impl DrillCoordinator {
    /// Creates this node's coordinator.
    pub fn new(me: NodeId, controller_task: ControllerHandle, raft: Raft) -> Self {
        Self {
            me,
            controller_task,
            raft,
        }
    }

    /// Checks whether a drill could start now.
    pub async fn may_begin(&self, start: &DrillStartRequest) -> Result<(), ApiError> {
        let raft = self.raft.clone();
        let timeout = start.timeout;
        let check = move |controller: &twinsite_controller::Controller| {
            let refusal = controller.drill_forbidden(
                TokioRuntime::boot_now(),
                TokioRuntime::wall_now(),
                &raft.state(),
                timeout,
            );
            refusal.map_or(Ok(()), Err)
        };

        let answer = self.controller_task.query(check).await;
        let answer = answer.map_err(|busy| ApiError::new(ErrorReason::Busy, busy.to_string()))?;
        answer.map_err(|refusal| refused(&self.raft.state(), &refusal))
    }

    /// Starts a drill and returns its id.
    pub async fn begin(&self, start: DrillStartRequest) -> Result<u64, ApiError> {
        let DrillStartRequest {
            name,
            person,
            runner,
            incarnation,
            timeout,
            request,
        } = start;
        let action = OperatorAction::BeginDrill {
            name,
            person,
            runner,
            incarnation,
            timeout,
        };

        // The id is the revision at which the drill began, also for a late retry.
        match self.operate(runner, request, action).await? {
            OperatorAnswer::Done { revision } | OperatorAnswer::Repeated { revision } => {
                Ok(revision.0)
            }
            OperatorAnswer::Unchanged { .. } | OperatorAnswer::Began { .. } => Err(ApiError::new(
                ErrorReason::Refused,
                "the drill was not started",
            )),
        }
    }

    /// Records a drill's outcome. Only the node that runs a drill may end it.
    pub async fn end(&self, ended: EndedDrill) -> Result<(), ApiError> {
        let EndedDrill {
            drill,
            runner,
            outcome,
            summary,
            request,
        } = ended;
        let running = self.raft.state().drill.clone();
        if running.is_some_and(|running| running.id == drill && running.runner != runner) {
            return Err(ApiError::new(
                ErrorReason::PermissionDenied,
                "another node runs this drill",
            ));
        }

        let command = Command::EndDrill {
            drill,
            outcome,
            summary,
        };
        self.operate(runner, request, OperatorAction::Propose(command))
            .await?;
        Ok(())
    }

    async fn operate(
        &self,
        runner: NodeId,
        request: RequestId,
        action: OperatorAction,
    ) -> Result<OperatorAnswer, ApiError> {
        let by = node_as_author(self.raft.state().node_name(runner));
        let request = OperatorRequest {
            by,
            request: Some(request),
            expected_revision: None,
            preconditions: Vec::new(),
            action,
        };

        // An isolated leader cannot commit, so limit the caller's wait.
        let timeout = 2 * timing(&self.raft).lease + Duration::from_secs(1);
        match tokio::time::timeout(timeout, self.controller_task.operator(request)).await {
            Err(_) => Err(refused(
                &self.raft.state(),
                &OperatorRefusal::OutcomeUnknown,
            )),
            Ok(Err(busy)) => Err(ApiError::new(ErrorReason::Busy, busy.to_string())),
            Ok(Ok(answer)) => answer.map_err(|refusal| refused(&self.raft.state(), &refusal)),
        }
    }
}

/// A pending call to a node; yields `None` if the node does not respond.
type LeaderCall<'a, T> = BoxFuture<'a, Option<Result<T, ApiError>>>;

/// Sends drill requests to the current leader.
#[derive(Clone)]
pub(crate) struct DrillLeaderClient {
    /// This node's coordinator, used while this node leads.
    pub coordinator: DrillCoordinator,
    /// The other nodes.
    pub peers: PeerClient,
}

impl DrillLeaderClient {
    /// Asks the leader whether it would accept a drill.
    pub(crate) async fn may_begin(
        &self,
        start: &DrillStartRequest,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        self.request_start(start, true, timeout).await.map(drop)
    }

    /// Asks the leader to start a drill, and returns its id.
    pub(crate) async fn begin(
        &self,
        start: &DrillStartRequest,
        timeout: Duration,
    ) -> Result<Option<DrillId>, ApiError> {
        self.request_start(start, false, timeout).await
    }

    /// Sends the request to the leader. A dry run only checks, and returns no id.
    async fn request_start(
        &self,
        start: &DrillStartRequest,
        dry_run: bool,
        timeout: Duration,
    ) -> Result<Option<DrillId>, ApiError> {
        let ask = |leader| -> LeaderCall<'_, u64> {
            Box::pin(async move {
                if leader != self.coordinator.me {
                    return self
                        .peers
                        .begin_drill(leader, start, dry_run, CALL_TIMEOUT)
                        .await
                        .ok();
                }

                Some(if dry_run {
                    self.coordinator.may_begin(start).await.map(|()| 0)
                } else {
                    self.coordinator.begin(start.clone()).await
                })
            })
        };
        let begun = self.call_leader(timeout, ask).await?;
        Ok((begun > 0).then_some(DrillId(begun)))
    }

    /// Reports a drill's outcome to the leader.
    pub(crate) async fn end(&self, ended: &EndedDrill, timeout: Duration) -> Result<(), ApiError> {
        let ask = |leader| -> LeaderCall<'_, ()> {
            Box::pin(async move {
                if leader == self.coordinator.me {
                    return Some(self.coordinator.end(ended.clone()).await);
                }
                self.peers.end_drill(leader, ended, CALL_TIMEOUT).await.ok()
            })
        };
        self.call_leader(timeout, ask).await
    }

    /// Retries with the current leader until one decides. The request id makes retries idempotent.
    async fn call_leader<'a, T>(
        &self,
        timeout: Duration,
        ask: impl Fn(NodeId) -> LeaderCall<'a, T>,
    ) -> Result<T, ApiError> {
        let deadline = Instant::now() + timeout;
        let mut last = ApiError::new(ErrorReason::NoQuorum, "no leader answered");
        loop {
            let leader = self.coordinator.raft.status().borrow().leader;
            let answer = match leader {
                Some(leader) => ask(leader).await,
                None => None,
            };
            match answer {
                Some(Err(error)) if is_retryable(error.reason) => last = error,
                Some(answer) => return answer,
                None => {}
            }

            if Instant::now() >= deadline {
                return Err(last);
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Whether a retry may succeed shortly.
const fn is_retryable(reason: ErrorReason) -> bool {
    matches!(
        reason,
        ErrorReason::NotLeader
            | ErrorReason::NoQuorum
            | ErrorReason::Unavailable
            | ErrorReason::Busy
            | ErrorReason::OutcomeUnknown
    )
}
