//! The Raft handle: proposals, reads, subscriptions, status and shutdown.

pub(crate) mod instance;

use crate::changes::{StateBroadcast, StateSubscription};
use crate::disk::{Disk, DiskError};
use crate::elections::schedule::ElectionSchedule;
use crate::error::{ProposeError, RaftStartError, RaftStopReason, ReadError, WaitError};
use crate::identity::LocalIdentity;
use crate::inbound::InboundHandler;
use crate::log_store::LogStore;
use crate::network::{Network, Peer, SendingRules, SharedRules};
use crate::options::RaftOptions;
use crate::pb;
use crate::raft_types::{Address, Command, CommittedLeaderId, Types};
use crate::recovery::members_on_disk;
use crate::state_machine::StateMachine;
use crate::status::{LogIndex, RaftStatus};
use crate::transport::{RaftTrafficClass, Transport};
use futures_util::future::{join, join_all};
use instance::{RaftInstance, RaftParts};
use openraft::async_runtime::Select2;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::{
    ClientWriteError, Fatal, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError,
};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use openraft::{AsyncRuntime, Instant, LinearizerOption, Raft};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use twinsite_membership::MembershipCheck;
use twinsite_model::encoding;
use twinsite_model::{ApplyResult, Generation, NodeId, Proposal, State, Timing};

/// Maximum size of an encoded proposal, in bytes.
pub(crate) const PROPOSAL_BYTES_MAX: usize = 2 << 20;

type WriteResponse<RT> = ClientWriteResponse<Types<RT>>;
type WriteError<RT> = RaftError<Types<RT>, ClientWriteError<Types<RT>>>;

/// Handle to one node's Raft instance. Cheap to clone. Dropping the last clone does not stop the
/// instance; [`Self::shutdown`] does.
pub struct Consensus<RT: AsyncRuntime> {
    pub(crate) shared: Arc<RaftHandleState<RT>>,
}

/// State shared by all clones of the handle.
pub(crate) struct RaftHandleState<RT: AsyncRuntime> {
    node: NodeId,
    membership: MembershipCheck,
    pub(crate) instance: watch::Sender<RaftInstance<RT>>,
    pub(crate) wanted_timing: watch::Sender<Timing>,
    pub(crate) published: Arc<StateBroadcast>,
    pub(crate) turns: Arc<ElectionSchedule<RT>>,
    pub(crate) local: Arc<LocalIdentity>,
    pub(crate) disk: Arc<dyn Disk>,
    status: watch::Sender<RaftStatus>,
    started: watch::Sender<bool>,
    /// Whether the node is ready to participate.
    ready: watch::Sender<bool>,
    proposals: Semaphore,
    pub(crate) sending_rules: SharedRules<RT>,
}

impl<RT: AsyncRuntime> Clone for Consensus<RT> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<RT: AsyncRuntime> Consensus<RT> {
    /// Reads the disk, restores the state, and starts participating after `options.start_delay`.
    pub async fn start<T: Transport>(
        options: RaftOptions,
        disk: Arc<dyn Disk>,
        transport: T,
    ) -> Result<Self, RaftStartError> {
        let consensus = Self::prepare(options, disk, transport).await?;
        consensus.set_ready();
        Ok(consensus)
    }

    /// Like `start`, but also waits for [`Self::set_ready`]. A node elected before it can do a
    /// leader's work would keep the cluster from electing one that can.
    pub async fn prepare<T: Transport>(
        options: RaftOptions,
        disk: Arc<dyn Disk>,
        transport: T,
    ) -> Result<Self, RaftStartError> {
        let config = options.config()?;
        let mut contents = disk.load()?;
        let published = Arc::new(StateBroadcast::new(
            options.subscription_capacity,
            options.membership.clone(),
        ));
        let node = options.node;
        if let Some(theirs) = contents
            .superseded_by
            .filter(|theirs| *theirs > contents.generation)
        {
            return Err(RaftStopReason::Superseded {
                ours: contents.generation,
                theirs,
            }
            .into());
        }
        let local = LocalIdentity::new(
            &options,
            Arc::clone(&disk),
            Arc::clone(&published),
            &contents,
        )?;
        let local = Arc::new(local);
        let members = members_on_disk(&contents).map_err(|error| DiskError::Damaged {
            path: "of this node".to_owned(),
            what: format!("the members: {error}"),
        })?;
        let log = LogStore::new(Arc::clone(&disk), Arc::clone(&published), &contents)?;
        let seen = contents.snapshot.take();
        let reads = options.format_max;
        let machine = StateMachine::new(Arc::clone(&published), Arc::clone(&disk), seen, reads)?;
        let sending_rules = SendingRules::shared();
        let network =
            Network::<RT, T>::new(Arc::clone(&local), Arc::clone(&sending_rules), transport);
        // A node without members asks the nodes with which it would found the cluster.
        let plan = if members.is_empty() {
            options.founding.as_slice()
        } else {
            &[]
        };
        let planned = plan
            .iter()
            .flat_map(|plan| plan.voters.iter().chain(&plan.others));
        let planned: Vec<_> = planned
            .map(|(node, address)| (node.0, Address(address.clone())))
            .collect();
        let founds = !planned.is_empty();
        let others = members
            .iter()
            .chain(&planned)
            .filter(|(member, _)| *member != node.0);
        let peers = others
            .map(|(member, address)| network.peer(*member, address, RaftTrafficClass::Urgent))
            .collect();
        let parts = RaftParts {
            network: network.clone(),
            log: log.clone(),
            machine,
        };
        let instance = parts.build(options.clone(), config).await;
        let instance =
            instance.map_err(|why| published.stopped().unwrap_or(RaftStopReason::Internal(why)))?;

        let status = RaftStatus::read(&instance.raft.metrics().borrow_watched(), &published, false);
        let shared = Arc::new(RaftHandleState {
            proposals: Semaphore::new(options.proposals_max),
            turns: Arc::new(ElectionSchedule::new(options.node)),
            node,
            membership: options.membership,
            sending_rules,
            instance: watch::Sender::new(instance),
            wanted_timing: watch::Sender::new(options.timing),
            published,
            local,
            disk,
            status: watch::Sender::new(status),
            started: watch::Sender::new(false),
            ready: watch::Sender::new(false),
        });
        let consensus = Self { shared };
        drop(RT::spawn(consensus.clone().begin(peers, founds)));
        drop(RT::spawn(consensus.clone().stop_if_outnumbered()));
        drop(RT::spawn(consensus.clone().follow_status(parts)));
        drop(RT::spawn(consensus.clone().run_election_timer()));
        drop(RT::spawn(consensus.clone().nominate_successors(network)));
        drop(RT::spawn(consensus.clone().limit_log(log)));
        Ok(consensus)
    }

    pub(crate) fn raft(&self) -> Raft<Types<RT>, StateMachine> {
        self.shared.instance.borrow().raft.clone()
    }

    pub(crate) fn options(&self) -> Arc<RaftOptions> {
        Arc::clone(&self.shared.instance.borrow().options)
    }

    /// Signals that the node is ready to lead. It starts participating once `options.start_delay`
    /// has passed.
    pub fn set_ready(&self) {
        self.shared.ready.send_replace(true);
    }

    /// Waits until every lease granted by the previous incarnation has expired, then starts
    /// participating. Meanwhile it asks the members whether a forced recovery has excluded this
    /// node. A founder asks later.
    async fn begin<T: Transport>(self, peers: Vec<Peer<RT, T>>, founds: bool) {
        // Twice the lease. A peer that has not responded by then counts as down and is checked on
        // later contact.
        let timeout = 2 * self.options().timing.election_max;
        let greeted = if founds { &[] } else { &peers[..] };
        let greetings = join_all(greeted.iter().map(|peer| peer.handshake(timeout)));
        join(RT::sleep(self.options().start_delay), greetings).await;

        let mut ready = self.shared.ready.subscribe();
        let stopped = self.shared.published.until_stopped();
        RT::select2(stopped, ready.wait_for(|ready| *ready)).await;
        if self.shared.published.stopped().is_none() {
            self.raft().run();
            self.shared.started.send_replace(true);
            self.refresh_status();
            if founds && let Some(plan) = self.options().founding.as_ref() {
                RT::select2(self.stopped(), self.found(plan, &peers)).await;
            }
        }
    }

    /// Publishes the status of the instance, and replaces the instance when the timing changes.
    async fn follow_status<T: Transport>(self, parts: RaftParts<RT, T>) {
        let mut metrics = self.raft().metrics();
        let mut wanted = self.shared.wanted_timing.subscribe();

        loop {
            let orders = RT::select2(self.shared.published.until_stopped(), wanted.changed());
            match RT::select2(orders, metrics.changed()).await {
                Select2::First(Select2::First(_)) => {
                    self.refresh_status();
                    // A leader that cannot write must stop sending heartbeats, so that its
                    // followers elect another.
                    return self.end_raft().await;
                }
                Select2::First(Select2::Second(_)) => {
                    let timing = *wanted.borrow_and_update();
                    if *self.shared.started.borrow()
                        && let Err(reason) = self.replace_instance(&parts, timing).await
                    {
                        self.shared.published.stop(reason);
                    }
                    metrics = self.raft().metrics();
                    self.refresh_status();
                }
                Select2::Second(Ok(())) => {
                    let running = metrics.borrow_watched().running_state.clone();
                    if let Err(fatal) = running {
                        self.shared
                            .published
                            .stop(RaftStopReason::Internal(fatal.to_string()));
                    }
                    self.refresh_status();
                }
                Select2::Second(Err(_)) => {
                    self.shared
                        .published
                        .stop(RaftStopReason::Internal("the Raft task ended".to_owned()));
                }
            }
        }
    }

    async fn end_raft(&self) {
        if RT::timeout(self.options().propose_timeout, self.raft().shutdown())
            .await
            .is_err()
        {
            tracing::warn!("consensus shutdown did not end in time");
        }
    }

    fn refresh_status(&self) {
        let started = *self.shared.started.borrow();
        let metrics = self.raft().metrics();
        let status = RaftStatus::read(&metrics.borrow_watched(), &self.shared.published, started);

        let committed = metrics.borrow_watched().local_committed;
        let committed_term = committed.map_or(0, |id| id.leader_id.term);
        let turns = &self.shared.turns;
        turns.record_fruitless_terms(status.term.saturating_sub(committed_term));

        let acknowledged = metrics.borrow_watched().last_quorum_acked.map(|at| *at);
        self.follow_quorum(&status, acknowledged);

        self.shared.status.send_if_modified(|current| {
            let is_new = *current != status;
            *current = status;
            is_new
        });
    }

    /// Tells the network whether this node leads, and when a quorum last acknowledged that.
    fn follow_quorum(&self, status: &RaftStatus, acknowledged: Option<RT::Instant>) {
        let timing = self.timing();
        let periods = &mut self.shared.sending_rules.lock().quiet_periods;
        if status.is_leader {
            periods.record_leader(status.term, acknowledged, &timing);
        } else {
            periods.record_follower();
        }
    }

    /// Commits and applies a command. Works on the leader only, and times out after
    /// `options.propose_timeout`.
    pub async fn propose(&self, proposal: &Proposal) -> Result<ApplyResult, ProposeError> {
        self.propose_under(None, proposal).await
    }

    /// Like `propose`, but only if this node is the leader in exactly this term. A decision based
    /// on one term's evidence must not enter the log in another. The node may have lost and
    /// regained the leadership unnoticed.
    pub async fn propose_in_term(
        &self,
        term: u64,
        proposal: &Proposal,
    ) -> Result<ApplyResult, ProposeError> {
        self.propose_under(Some(term), proposal).await
    }

    async fn propose_under(
        &self,
        term: Option<u64>,
        proposal: &Proposal,
    ) -> Result<ApplyResult, ProposeError> {
        // The format only rises, so what this state allows is also allowed at the log's end.
        let state = self.state();
        state.check_may_propose(&proposal.command)?;

        let bytes = encoding::encode_proposal(proposal, state.format);
        if bytes.len() > PROPOSAL_BYTES_MAX {
            return Err(ProposeError::TooLarge {
                bytes: bytes.len(),
                max: PROPOSAL_BYTES_MAX,
            });
        }
        if !*self.shared.started.borrow() {
            return Err(ProposeError::NotLeader { leader: None });
        }

        let _turn = self
            .shared
            .proposals
            .try_acquire()
            .map_err(|_| ProposeError::Busy)?;

        let write = self.write(term, Command(bytes.into()));
        match RT::timeout(self.options().propose_timeout, write).await {
            Ok(Ok(written)) => {
                // The state machine returns a result for every command; see
                // `StateMachine::apply_one`.
                written.data.0.ok_or(ProposeError::OutcomeUnknown)
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                Err(match forward.reason {
                    ForwardReason::LeaseExpired => ProposeError::LeaseNotYetHeld,
                    _ => ProposeError::NotLeader {
                        leader: self.other_leader(&forward),
                    },
                })
            }
            // The entry was in the log when the leadership changed, so the next leader may still
            // commit it.
            Ok(Err(RaftError::APIError(_))) | Err(_) => Err(ProposeError::OutcomeUnknown),
            Ok(Err(RaftError::Fatal(fatal))) if self.is_replacement(&fatal) => {
                Err(ProposeError::OutcomeUnknown)
            }
            Ok(Err(RaftError::Fatal(fatal))) => Err(self.stop_reason(&fatal).into()),
        }
    }

    async fn write(
        &self,
        term: Option<u64>,
        command: Command,
    ) -> Result<WriteResponse<RT>, WriteError<RT>> {
        let raft = self.raft();
        let Some(term) = term else {
            return raft.client_write(command).await;
        };

        let (responder, answer) = ProgressResponder::complete_only();
        let write = raft
            .write(command)
            .with_leader(CommittedLeaderId::new(term))
            .responder(responder);
        write.await.map_err(RaftError::Fatal)?;
        answer
            .await
            .map_err(|_| RaftError::Fatal(Fatal::Stopped))?
            .map_err(RaftError::APIError)
    }

    /// Returns a read index. A node that has applied it sees every write acknowledged before this
    /// call.
    ///
    /// Each call needs a quorum to acknowledge a heartbeat *sent after the call arrived*. An older
    /// acknowledgement never counts, however recent. Concurrent calls share heartbeats under that
    /// condition. Works on the leader only, and is bounded by `options.read_timeout`. Follow it
    /// with [`Self::wait_applied`].
    pub async fn read_index(&self) -> Result<LogIndex, ReadError> {
        if !*self.shared.started.borrow() {
            return Err(ReadError::NotLeader { leader: None });
        }

        let timeout = self.options().read_timeout;
        // A maximum age of zero gives Raft's ReadIndex. Its heartbeats go out at once, without
        // waiting for the next round.
        let option = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(timeout);
        match RT::timeout(2 * timeout, self.raft().get_read_linearizer(option)).await {
            Ok(Ok(linearizer)) => Ok(LogIndex(linearizer.read_log_id().log_id().index)),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                Err(ReadError::NotLeader {
                    leader: self.other_leader(&forward),
                })
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | Err(_) => {
                Err(ReadError::NoQuorum)
            }
            Ok(Err(RaftError::Fatal(fatal))) if self.is_replacement(&fatal) => {
                Err(ReadError::NoQuorum)
            }
            Ok(Err(RaftError::Fatal(fatal))) => Err(self.stop_reason(&fatal).into()),
        }
    }

    /// Sets the measured round trips to the peers. A request may take two of them, up to
    /// `election_max`. A near peer keeps the short timeout, after which a lost request is repeated.
    pub fn set_round_trips(&self, round_trips: impl IntoIterator<Item = (NodeId, Duration)>) {
        let limit = self.timing().election_max;
        let floors = round_trips
            .into_iter()
            .map(|(peer, time)| (peer, time.saturating_mul(2).min(limit)));
        self.shared.sending_rules.lock().timeout_floors = floors.collect();
    }

    /// Commits a batch without changes, which takes as long as the commit of a vote or an entry.
    pub async fn commit_empty_batch(&self) -> Result<(), RaftStopReason> {
        let committed = crate::disk::write(&*self.shared.disk, Vec::new()).await;
        // The disk accepts no write after a failed one.
        committed.map_err(|error| {
            self.shared.published.stop(error.clone().into());
            error.into()
        })
    }

    /// Waits until the entry at `index` is applied here, at most `timeout`.
    pub async fn wait_applied(&self, index: LogIndex, timeout: Duration) -> Result<(), WaitError> {
        let mut applied = self.shared.published.applied();
        let reached = async { applied.wait_for(|count| *count > index.0).await.is_ok() };
        let stopped = self.stopped();
        match RT::timeout(timeout, RT::select2(reached, stopped)).await {
            Ok(Select2::First(true)) => Ok(()),
            Ok(Select2::First(false)) => Err(RaftStopReason::Shutdown.into()),
            Ok(Select2::Second(reason)) => Err(reason.into()),
            Err(_) => Err(WaitError::TimedOut),
        }
    }

    /// Waits until the node stops participating, and returns the reason.
    pub async fn stopped(&self) -> RaftStopReason {
        self.shared.published.until_stopped().await
    }

    /// Returns the locally applied state. It may be stale; see [`Self::read_index`].
    pub fn state(&self) -> Arc<State> {
        self.shared.published.state()
    }

    /// Returns the current state and a subscription to all later changes.
    pub fn subscribe(&self) -> (Arc<State>, StateSubscription) {
        self.shared.published.subscribe()
    }

    /// Returns the index of the last locally applied entry.
    pub fn applied_index(&self) -> Option<LogIndex> {
        self.shared.published.applied_index()
    }

    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.shared.status.subscribe()
    }

    /// Returns the time since the newest quorum-acknowledged message was sent. Available on the
    /// leader only. Use it for display, because the clock may have been suspended meanwhile.
    pub fn quorum_ack_age(&self) -> Option<Duration> {
        let metrics = self.raft().metrics();
        let acked = metrics
            .borrow_watched()
            .last_quorum_acked
            .map(|acked| *acked)?;
        Some(Instant::elapsed(&acked))
    }

    /// Returns the generation on this node's disk: the number of forced recoveries, plus one.
    pub fn generation(&self) -> Generation {
        self.shared.local.generation()
    }

    /// Returns the newest format that this node reads.
    pub fn format_max(&self) -> twinsite_model::Format {
        self.options().format_max
    }

    /// Whether this ID belongs to a former member. Such an ID can never join again.
    pub fn is_retired(&self, node: NodeId) -> bool {
        self.shared.published.is_retired(node)
    }

    /// Returns the check of certificates, which follows this node's state.
    pub fn membership_check(&self) -> &MembershipCheck {
        &self.shared.membership
    }

    pub fn node(&self) -> NodeId {
        self.shared.node
    }

    /// Returns this node's header for a peer, for a handshake sent outside log replication.
    pub fn header(&self, to: NodeId) -> pb::Header {
        self.shared.local.header(to)
    }

    /// Returns the handler for messages from peers.
    pub fn inbound(&self) -> InboundHandler<RT> {
        InboundHandler {
            instance: self.shared.instance.subscribe(),
            local: Arc::clone(&self.shared.local),
            published: Arc::clone(&self.shared.published),
            turns: Arc::clone(&self.shared.turns),
            started: self.shared.started.subscribe(),
            disk: Arc::clone(&self.shared.disk),
        }
    }

    /// Starts building a snapshot. The status shows it when it is complete.
    pub async fn trigger_snapshot(&self) -> Result<(), RaftStopReason> {
        self.raft()
            .trigger()
            .snapshot()
            .await
            .map_err(|fatal| self.stop_reason(&fatal))
    }

    /// Stops participating and releases the disk. Bounded by `options.propose_timeout`.
    pub async fn shutdown(&self) {
        self.shared.published.stop(RaftStopReason::Shutdown);
        self.refresh_status();
        self.end_raft().await;
        self.shared.disk.close();
    }

    fn other_leader(&self, forward: &ForwardToLeader<Types<RT>>) -> Option<NodeId> {
        forward
            .leader_id
            .map(NodeId)
            .filter(|leader| *leader != self.node())
    }

    /// Whether a call has failed only because another instance takes over.
    fn is_replacement(&self, fatal: &Fatal<Types<RT>>) -> bool {
        matches!(fatal, Fatal::Stopped) && self.shared.published.stopped().is_none()
    }

    pub(crate) fn stop_reason(&self, fatal: &Fatal<Types<RT>>) -> RaftStopReason {
        self.shared
            .published
            .stopped()
            .unwrap_or_else(|| match fatal {
                Fatal::Stopped => RaftStopReason::Shutdown,
                other => RaftStopReason::Internal(other.to_string()),
            })
    }
}

impl From<DiskError> for RaftStopReason {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}
