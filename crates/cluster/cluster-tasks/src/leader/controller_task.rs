//! Task that runs the controller: feeds it messages and clock ticks, and executes its effects.
//!
//! The controller is pure and runs on every node, but acts only while its node is the leader.
//! Leadership is only a hint: decisions take effect through the log and through fresh quorum
//! rounds.

use super::move_spans::MoveSpans;
use super::notices;
use super::transfer_leadership::transfer_leadership_to;
use crate::peer::peers::PeerRpc;
use crate::runtime::NodeRuntime;
use crate::supervise::{Supervisor, record_task_progress};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use twinsite_consensus::{Consensus, RaftStatus};
use twinsite_controller::{
    CallId, Controller, ControllerEffect, HealthDigest, Input, NodeReport, Notice, OperatorAction,
    OperatorAnswer, OperatorRefusal, OperatorRequest, ProposalFailure, ProposalId,
    QuorumRoundError, Release, Renewal, RenewalAnswer, RoundId,
};
use twinsite_model::{NodeId, Proposal, WallTime};

/// Capacity of each input queue. Reports and renewals are rejected when it is full, and their
/// senders retry.
const INPUTS_MAX: usize = 1_024;
/// Maximum number of reports and requests in one step. Renewals wait for the step to end.
const ORDINARY_BATCH_MAX: usize = 16;
/// Number of notices buffered for a slow subscriber.
const NOTICES_MAX: usize = 512;
/// Timeout for the local state to catch up with a quorum round.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A message to the controller task.
enum Message {
    Input(Input),
    Renew(Renewal, oneshot::Sender<RenewalAnswer>),
    Operator(
        Box<OperatorRequest>,
        oneshot::Sender<Result<OperatorAnswer, OperatorRefusal>>,
    ),
    View(Box<dyn FnOnce(&Controller) + Send>),
}

#[derive(Clone)]
pub struct ControllerHandle {
    /// Queue for renewals and releases, so that they never wait behind reports or operator
    /// requests.
    urgent: mpsc::Sender<Message>,
    messages: mpsc::Sender<Message>,
    notices: broadcast::Sender<Notice>,
    health: watch::Sender<HealthDigest>,
}

/// The controller task is overloaded or has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the controller is busy")]
pub struct ControllerBusy;

impl ControllerHandle {
    /// Starts the controller task. The task runs on leaders and followers alike, until `stop` is
    /// cancelled or the consensus stops.
    pub fn start<M: NodeRuntime, P: PeerRpc>(
        me: NodeId,
        raft: Consensus<M>,
        peers: P,
        supervisor: &Supervisor,
        stop: CancellationToken,
    ) -> Self {
        notices::register_metrics();
        let (urgent, urgent_inbox) = mpsc::channel(INPUTS_MAX);
        let (messages, inbox) = mpsc::channel(INPUTS_MAX);
        let inboxes = Inboxes {
            urgent: urgent_inbox,
            ordinary: inbox,
        };

        let (notices, _) = broadcast::channel(NOTICES_MAX);
        // This channel has the alarm counts, and the addresses that external probes fail to reach.
        let health = watch::Sender::default();
        let driver = ControllerTask {
            health: health.clone(),
            alarm_counts: BTreeMap::new(),
            controller: Controller::new(me),
            notices: notices.clone(),
            raft,
            peers,
            supervisor: supervisor.clone(),
            renewals: BTreeMap::new(),
            operators: BTreeMap::new(),
            inputs: Vec::new(),
            calls: 0,
            term: None,
            move_spans: MoveSpans::default(),
        };

        // The outcomes of proposals and quorum rounds return to the task through this channel.
        let (results, result_inbox) = mpsc::channel(INPUTS_MAX);
        // Leases depend on this task. So it runs on the threads reserved for such work, and the
        // node exits if it ends (`permanent`).
        drop(M::spawn_urgent(supervisor.permanent(
            "the controller",
            driver.run(inboxes, results, result_inbox, stop),
        )));

        Self {
            urgent,
            messages,
            notices,
            health,
        }
    }

    /// Returns the leader's digest, as this node last learnt it.
    pub fn health_digest(&self) -> HealthDigest {
        self.health.borrow().clone()
    }

    /// Stores the digest of another node that leads.
    pub(crate) fn store_health_digest(&self, digest: HealthDigest) {
        self.health.send_replace(digest);
    }

    /// Subscribes to the notices that the controller emits while this node is the leader. A slow
    /// subscriber misses the oldest ones.
    pub fn notices(&self) -> broadcast::Receiver<Notice> {
        self.notices.subscribe()
    }

    pub fn report(&self, report: NodeReport) -> Result<(), ControllerBusy> {
        self.messages
            .try_send(Message::Input(Input::Report(Box::new(report))))
            .map_err(|_| ControllerBusy)
    }

    /// Submits the final release of a token by an owner or its guardian.
    pub async fn released(&self, release: Release) -> Result<(), ControllerBusy> {
        self.urgent
            .send(Message::Input(Input::Released(release)))
            .await
            .map_err(|_| ControllerBusy)
    }

    /// Submits an owner's lease renewal.
    pub async fn renew(&self, renewal: Renewal) -> Result<RenewalAnswer, ControllerBusy> {
        let (answer, answered) = oneshot::channel();
        self.urgent
            .try_send(Message::Renew(renewal, answer))
            .map_err(|_| ControllerBusy)?;
        answered.await.map_err(|_| ControllerBusy)
    }

    /// Submits an operator request.
    pub async fn operator(
        &self,
        request: OperatorRequest,
    ) -> Result<Result<OperatorAnswer, OperatorRefusal>, ControllerBusy> {
        let (answer, answered) = oneshot::channel();
        self.messages
            .send(Message::Operator(Box::new(request), answer))
            .await
            .map_err(|_| ControllerBusy)?;
        answered.await.map_err(|_| ControllerBusy)
    }

    /// Runs a read-only query. A query that needs missing reports waits for them, as an operator's
    /// request does.
    pub async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Controller) -> Result<T, OperatorRefusal> + Clone + Send + 'static,
    ) -> Result<Result<T, OperatorRefusal>, ControllerBusy> {
        let answer = self.inspect(query.clone()).await?;
        if !matches!(answer, Err(OperatorRefusal::LeaderYoung)) {
            return Ok(answer);
        }

        let wait = OperatorRequest {
            by: String::new(),
            request: None,
            expected_revision: None,
            preconditions: Vec::new(),
            action: OperatorAction::AwaitReports,
        };
        // Even after a wait in vain, the query may have the reports that it needs.
        drop(self.operator(wait).await?);
        self.inspect(query).await
    }

    /// Returns the node to which each routed address points, according to all reports. Empty while
    /// another node is the leader.
    pub async fn provider_digest<M: NodeRuntime>(
        &self,
        raft: &Consensus<M>,
    ) -> Result<twinsite_controller::ProviderDigest, ControllerBusy> {
        let state = raft.state();
        let mut ips = state
            .spec
            .iter()
            .flat_map(|spec| spec.floating_ips.with_spares());
        if !ips.any(|ip| ip.reach().needs_calls()) {
            return Ok(twinsite_controller::ProviderDigest::default());
        }
        self.inspect(move |controller| {
            controller.provider_digest(M::boot_now(), M::wall_now(), &state)
        })
        .await
    }

    /// Returns the time for a proposal that bypasses the controller. The wall clock itself could
    /// have stepped, and would then end pauses early.
    pub async fn proposal_time<M: NodeRuntime>(&self) -> WallTime {
        let time =
            self.inspect(|controller| controller.proposal_time(M::boot_now(), M::wall_now()));
        // The earliest time leaves the state's time unchanged.
        time.await.unwrap_or_default()
    }

    /// Runs a read-only closure on the controller, for `explain` and `plan`.
    pub async fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Controller) -> T + Send + 'static,
    ) -> Result<T, ControllerBusy> {
        let (answer, answered) = oneshot::channel();
        let view = move |controller: &Controller| drop(answer.send(read(controller)));
        self.messages
            .send(Message::View(Box::new(view)))
            .await
            .map_err(|_| ControllerBusy)?;
        answered.await.map_err(|_| ControllerBusy)
    }
}

/// Incoming message queues of the controller task.
struct Inboxes {
    urgent: mpsc::Receiver<Message>,
    ordinary: mpsc::Receiver<Message>,
}

struct ControllerTask<M: NodeRuntime, P> {
    controller: Controller,
    notices: broadcast::Sender<Notice>,
    health: watch::Sender<HealthDigest>,
    raft: Consensus<M>,
    peers: P,
    supervisor: Supervisor,
    /// Reply channels of the renewals that the controller has not answered yet.
    renewals: BTreeMap<CallId, oneshot::Sender<RenewalAnswer>>,
    /// Reply channels of the operator requests that the controller has not answered yet.
    operators: BTreeMap<CallId, oneshot::Sender<Result<OperatorAnswer, OperatorRefusal>>>,
    /// The values of the alarm gauges.
    alarm_counts: BTreeMap<&'static str, u32>,
    /// Inputs for the next step.
    inputs: Vec<Input>,
    /// Number of the last `CallId`, which pairs a request with the controller's answer.
    calls: u64,
    /// The term in which this node believes it is the leader.
    term: Option<u64>,
    move_spans: MoveSpans,
}

impl<M: NodeRuntime, P: PeerRpc> ControllerTask<M, P> {
    /// Collects inputs and steps the controller with them, until the node stops. Proposals and
    /// quorum rounds run in other tasks, which send their outcomes from `results` to
    /// `result_inbox`. The order of the branches is their priority, so renewals never wait behind
    /// reports.
    async fn run(
        mut self,
        mut inboxes: Inboxes,
        results: mpsc::Sender<Input>,
        mut result_inbox: mpsc::Receiver<Input>,
        stop: CancellationToken,
    ) {
        let mut status = self.raft.status();
        let (_, mut changes) = self.raft.subscribe();

        // The controller reads the replicated state, from which it begins to estimate the cluster's
        // time.
        self.step(Input::Applied, &results);

        // A new receiver treats the current value as seen, and this node may already be the leader.
        self.follow_status(&mut status, &results);

        loop {
            let now = M::boot_now();
            // A follower has no deadline.
            let wake = self.controller.next_wake(now, &self.raft.state());
            let sleep = async {
                match wake {
                    Some(at) => M::sleep(at.since(now)).await,
                    None => std::future::pending().await,
                }
            };

            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(input) = result_inbox.recv() => {
                    self.inputs.push(input);
                    let waiting = std::iter::from_fn(|| result_inbox.try_recv().ok());
                    self.inputs.extend(waiting.take(INPUTS_MAX));
                }
                changed = status.changed() => {
                    // The consensus has stopped.
                    if changed.is_err() {
                        return;
                    }
                    self.follow_status(&mut status, &results);
                }
                Some(message) = inboxes.urgent.recv() => {
                    self.receive_all(message, &mut inboxes.urgent, INPUTS_MAX, &results);
                }
                change = changes.next() => {
                    // One evaluation covers all changes, because it reads the newest state.
                    let waiting = std::iter::from_fn(|| changes.next_waiting()).take(INPUTS_MAX);

                    // An error ends the subscription, for example after it has missed changes.
                    if std::iter::once(change).chain(waiting).any(|change| change.is_err()) {
                        changes = self.raft.subscribe().1;
                    }

                    // A committed generation can make this node the leader; see `leader_term`.
                    self.follow_status(&mut status, &results);
                    self.move_spans.follow(&self.raft.state());
                    self.inputs.push(Input::Applied);
                }
                message = inboxes.ordinary.recv() => {
                    // The queue closes when the last `ControllerHandle` is dropped.
                    let Some(message) = message else { return };
                    self.receive_all(message, &mut inboxes.ordinary, ORDINARY_BATCH_MAX, &results);
                }
                () = sleep => self.inputs.push(Input::Tick),
            }

            self.process_inputs(&results);
            record_task_progress();
        }
    }

    /// Returns the term in which this node is the leader, if any. After a forced recovery it
    /// returns `None` until the new generation is committed, because earlier decisions would carry
    /// old tokens.
    fn leader_term(&self, status: &RaftStatus) -> Option<u64> {
        (status.is_leader && self.raft.state().generation >= self.raft.generation())
            .then_some(status.term)
    }

    /// Tells the controller the voters, and whether this node has gained or lost the leadership.
    fn follow_status(
        &mut self,
        status: &mut watch::Receiver<RaftStatus>,
        results: &mpsc::Sender<Input>,
    ) {
        let status = status.borrow_and_update().clone();
        self.controller.set_voters(status.voters().collect());
        self.set_leader_term(self.leader_term(&status), results);
    }

    fn set_leader_term(&mut self, term: Option<u64>, results: &mpsc::Sender<Input>) {
        if self.term == term {
            return;
        }

        if self.term.is_some() {
            self.step(Input::LostLeadership, results);
        }
        self.term = term;
        if let Some(term) = term {
            tracing::info!(term, "this node became leader");
            self.controller
                .inherit_alarms(self.health.borrow().alarms.clone());
            self.step(Input::BecameLeader { term }, results);
        }
    }

    /// Receives a message, and up to `more` that wait behind it.
    fn receive_all(
        &mut self,
        first: Message,
        queue: &mut mpsc::Receiver<Message>,
        more: usize,
        results: &mpsc::Sender<Input>,
    ) {
        let waiting = std::iter::from_fn(|| queue.try_recv().ok()).take(more);
        for message in std::iter::once(first).chain(waiting) {
            self.receive(message, results);
        }
    }

    fn receive(&mut self, message: Message, results: &mpsc::Sender<Input>) {
        let input = match message {
            Message::Input(input) => input,
            Message::Renew(renewal, answer) => {
                let call = self.next_call();
                self.renewals.insert(call, answer);
                Input::Renew { call, renewal }
            }
            Message::Operator(request, answer) => {
                let call = self.next_call();
                self.operators.insert(call, answer);
                Input::Operator { call, request }
            }
            Message::View(read) => {
                // The reader must see the effect of the messages before it.
                self.process_inputs(results);
                return read(&self.controller);
            }
        };
        self.inputs.push(input);
    }

    fn next_call(&mut self) -> CallId {
        self.calls += 1;
        CallId(self.calls)
    }

    fn step(&mut self, input: Input, results: &mpsc::Sender<Input>) {
        self.inputs.push(input);
        self.process_inputs(results);
    }

    /// Steps the controller with the queued inputs, executes its effects, and publishes its health.
    fn process_inputs(&mut self, results: &mpsc::Sender<Input>) {
        if self.inputs.is_empty() {
            return;
        }

        let state = self.raft.state();
        let inputs = std::mem::take(&mut self.inputs);
        let mut proposals = Vec::new();
        for effect in self
            .controller
            .step_all(M::boot_now(), M::wall_now(), &state, inputs)
        {
            match effect {
                ControllerEffect::Propose {
                    ticket,
                    term,
                    proposal,
                } => {
                    proposals.push((ticket, term, *proposal));
                }
                other => self.perform(other, results),
            }
        }

        if !proposals.is_empty() {
            self.propose(proposals, results.clone());
        }

        self.publish_health();
    }

    /// Publishes the controller's digest to the alarm gauges and to the readers of the handle.
    fn publish_health(&mut self) {
        let digest = self.controller.health_digest();
        if digest.alarms != self.alarm_counts {
            notices::set_alarms(&digest.alarms);
            self.alarm_counts.clone_from(&digest.alarms);
        }
        // A follower keeps the digest that it has received from the leader.
        let is_leader = self.controller.term().is_some();
        if is_leader {
            self.health.send_replace(digest);
        }
    }

    /// Executes one effect of the controller without waiting. Slow work runs in a task of its own.
    /// The outcome of a quorum round returns through `results`. The outcome of a leadership
    /// transfer is only logged.
    fn perform(&mut self, effect: ControllerEffect, results: &mpsc::Sender<Input>) {
        match effect {
            // `process_inputs` proposes all commands of one decision together.
            ControllerEffect::Propose { .. } => {}
            ControllerEffect::StartRound { round } => self.start_round(round, results.clone()),
            // Sending either kind of answer fails only if the caller has stopped waiting.
            ControllerEffect::AnswerRenewal { call, answer } => {
                if let Some(waiting) = self.renewals.remove(&call) {
                    let _gone = waiting.send(answer);
                }
            }
            ControllerEffect::AnswerOperator { call, answer } => {
                if let Some(waiting) = self.operators.remove(&call) {
                    drop(waiting.send(answer));
                }
            }
            // The controller prefers a leader that has no fault and is outside the owner's
            // datacentre.
            ControllerEffect::TransferLeadership { to, is_urgent } => {
                let raft = self.raft.clone();
                let peers = self.peers.clone();
                drop(M::spawn(async move {
                    let transferred = if is_urgent {
                        raft.give_up_leadership(to).await
                    } else {
                        transfer_leadership_to(&raft, &peers, to).await
                    };
                    match transferred {
                        Ok(()) => tracing::info!(%to, "leadership transferred"),
                        Err(error) => tracing::info!(%to, %error, "leadership transfer failed"),
                    }
                }));
            }
            ControllerEffect::Notice(notice) => {
                notices::log(&notice);
                // Sending fails without subscribers, which is fine.
                drop(self.notices.send(notice));
            }
        }
    }

    /// Proposes the commands of one decision in order, from a single task. Separate tasks would
    /// race to the log, and a move could be aborted before its fence was complete.
    fn propose(&self, proposals: Vec<(ProposalId, u64, Proposal)>, results: mpsc::Sender<Input>) {
        let raft = self.raft.clone();
        drop(M::spawn(self.supervisor.step("a proposal", async move {
            let begun = proposals.into_iter().map(|(ticket, term, proposal)| {
                let raft = &raft;
                let results = &results;
                async move {
                    let outcome = raft
                        .propose_in_term(term, &proposal)
                        .await
                        .map_err(|error| {
                            if error.certainly_not_done() {
                                ProposalFailure::NotDone
                            } else {
                                ProposalFailure::Unknown
                            }
                        });
                    drop(results.send(Input::ProposalDone { ticket, outcome }).await);
                }
            });
            drop(join_all(begun).await);
        })));
    }

    /// Starts a new quorum round, then waits until the local state has caught up with it.
    fn start_round(&self, round: RoundId, results: mpsc::Sender<Input>) {
        let raft = self.raft.clone();
        drop(M::spawn(self.supervisor.step(
            "a quorum round",
            async move {
                let caught_up = async {
                    let index = raft.read_index().await.map_err(|_| QuorumRoundError)?;
                    raft.wait_applied(index, APPLY_TIMEOUT)
                        .await
                        .map_err(|_| QuorumRoundError)
                };
                let outcome = caught_up.await;
                drop(results.send(Input::RoundDone { round, outcome }).await);
            },
        )));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::single_node::NoPeers;
    use std::sync::Arc;
    use tokio::time::{Instant, sleep};
    use twinsite_consensus::grpc::GrpcTransport;
    use twinsite_consensus::{Disk, MemoryDisk, RaftOptions, TokioRuntime, recover_disk};
    use twinsite_model::dial::DialMap;
    use twinsite_model::{ClusterName, Command, Generation, Profile, Timing, WallTime};

    const ME: NodeId = NodeId(1);

    type Raft = Consensus<TokioRuntime>;

    async fn start_single_node(disk: &Arc<MemoryDisk>) -> Raft {
        let cluster = ClusterName::new("demo").unwrap();
        let options = RaftOptions::new(cluster.clone(), ME, Timing::of(Profile::Lan));
        let transport = GrpcTransport::new(cluster, DialMap::default(), None);
        let disk = Arc::clone(disk) as Arc<dyn Disk>;
        Raft::start(options, disk, transport).await.unwrap()
    }

    async fn leads(raft: &Raft) {
        let mut status = raft.status();
        let leading = status.wait_for(|status| status.is_leader);
        tokio::time::timeout(Duration::from_secs(10), leading)
            .await
            .unwrap()
            .unwrap();
    }

    fn start_controller(raft: &Raft) -> ControllerHandle {
        let stop = CancellationToken::new();
        ControllerHandle::start(
            ME,
            raft.clone(),
            NoPeers,
            &Supervisor::new::<TokioRuntime>(stop.clone()),
            stop,
        )
    }

    async fn wait_for_leader_term(controller_task: &ControllerHandle) {
        let deadline = Instant::now() + Duration::from_secs(10);
        while controller_task
            .inspect(Controller::term)
            .await
            .unwrap()
            .is_none()
        {
            assert!(
                Instant::now() < deadline,
                "the controller never learnt that its node leads"
            );
            sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn leadership_gained_before_the_start_is_detected() {
        let raft = start_single_node(&Arc::new(MemoryDisk::new(1))).await;
        raft.initialize(&[(ME, "127.0.0.1:1".to_owned())].into())
            .await
            .unwrap();
        leads(&raft).await;
        wait_for_leader_term(&start_controller(&raft)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn controller_waits_for_the_new_generation_after_recovery() {
        let disk = Arc::new(MemoryDisk::new(1));
        let raft = start_single_node(&disk).await;
        raft.initialize(&[(ME, "127.0.0.1:1".to_owned())].into())
            .await
            .unwrap();
        leads(&raft).await;
        raft.shutdown().await;
        recover_disk(&*disk, ME, Generation(2)).await.unwrap();

        let raft = start_single_node(&disk).await;
        let controller_task = start_controller(&raft);
        leads(&raft).await;
        assert_eq!(raft.generation(), Generation(2));
        assert_eq!(
            controller_task.inspect(Controller::term).await.unwrap(),
            None
        );
        let command = Command::RaiseGeneration {
            generation: Generation(2),
            statement: String::new(),
        };
        let by = "test".to_owned();
        let proposal = Proposal {
            by,
            ..Proposal::by_controller(WallTime::default(), command)
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        while let Err(error) = raft.propose(&proposal).await {
            assert!(Instant::now() < deadline, "{error}");
            assert_eq!(
                controller_task.inspect(Controller::term).await.unwrap(),
                None
            );
            sleep(Duration::from_millis(5)).await;
        }
        wait_for_leader_term(&controller_task).await;
    }
}
