//! openraft's network interface, implemented over a [`Transport`].

use crate::elections::quiet_periods::QuietPeriods;
use crate::identity::LocalIdentity;
use crate::pb;
use crate::pb::exchange_request::Body as Ask;
use crate::pb::exchange_response::Body as Answer;
use crate::pb::history::Kind;
use crate::raft_types::{Address, Snapshot, Types, Vote};
use crate::transport::{
    RaftDestination, RaftTrafficClass, SnapshotTransfer, Transport, TransportError,
};
use crate::wire::{self, WireError};
use bytes::Bytes;
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, Instant as _, OptionalSend};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::NodeId;

/// Maximum bytes of entries in one message, unless a single entry is larger.
const APPEND_BYTES: usize = 1 << 20;
/// Time that each byte of entries or of a snapshot adds to the timeout. Otherwise a large
/// specification never crosses a slow link.
const TIME_PER_BYTE: Duration = Duration::from_micros(4);

/// Factor by which the timeout of a vote exceeds that of a pre-vote. A vote includes a commit at
/// the voter. A late one still counts, and waiting for it delays nothing.
const VOTE_TIMEOUT_FACTOR: u32 = 16;
/// Number of times that the timeout of entries doubles. Each retry carries newer entries, and would
/// otherwise miss the same timeout at a slow disk.
const DOUBLINGS_MAX: u32 = 2;

/// What the requests of a node depend on, apart from their content.
pub(crate) struct SendingRules<RT: AsyncRuntime> {
    /// The least timeout of a request to each peer, which follows from the peer's distance.
    pub(crate) timeout_floors: BTreeMap<NodeId, Duration>,
    pub(crate) quiet_periods: QuietPeriods<RT::Instant>,
}

impl<RT: AsyncRuntime> SendingRules<RT> {
    pub(crate) fn shared() -> SharedRules<RT> {
        Arc::new(Mutex::new(Self {
            timeout_floors: BTreeMap::new(),
            quiet_periods: QuietPeriods::default(),
        }))
    }

    /// Whether the leader of this term must send no entries and no heartbeats now.
    fn is_quiet(&self, term: u64) -> bool {
        self.quiet_periods.is_quiet(term, self.lost_heartbeat())
    }

    /// Returns the time that a lost heartbeat costs because of the voters' distance.
    pub(crate) fn lost_heartbeat(&self) -> Duration {
        let longest = self.timeout_floors.values().max();
        longest.copied().unwrap_or_default()
    }
}

pub(crate) type SharedRules<RT> = Arc<Mutex<SendingRules<RT>>>;

/// Creates a [`Peer`] for each peer and traffic class.
pub(crate) struct Network<RT: AsyncRuntime, T> {
    local: Arc<LocalIdentity>,
    rules: SharedRules<RT>,
    transport: T,
}

impl<RT: AsyncRuntime, T: Transport> Clone for Network<RT, T> {
    fn clone(&self) -> Self {
        Self::new(
            Arc::clone(&self.local),
            Arc::clone(&self.rules),
            self.transport.clone(),
        )
    }
}

impl<RT: AsyncRuntime, T: Transport> Network<RT, T> {
    pub(crate) fn new(local: Arc<LocalIdentity>, rules: SharedRules<RT>, transport: T) -> Self {
        Self {
            local,
            rules,
            transport,
        }
    }

    pub(crate) fn peer(&self, node: u64, address: &Address, lane: RaftTrafficClass) -> Peer<RT, T> {
        Peer {
            local: Arc::clone(&self.local),
            rules: Arc::clone(&self.rules),
            transport: self.transport.clone(),
            to: RaftDestination {
                node: NodeId(node),
                address: address.0.clone(),
            },
            lane,
            doublings: 0,
        }
    }
}

impl<RT: AsyncRuntime, T: Transport> RaftNetworkFactory<Types<RT>> for Network<RT, T> {
    type Network = Peer<RT, T>;

    async fn new_client(&mut self, node: u64, address: &Address) -> Peer<RT, T> {
        self.peer(node, address, RaftTrafficClass::Append)
    }

    async fn new_heartbeat_client(&mut self, node: u64, address: &Address) -> Peer<RT, T> {
        self.peer(node, address, RaftTrafficClass::Urgent)
    }

    async fn new_snapshot_client(&mut self, node: u64, address: &Address) -> Peer<RT, T> {
        self.peer(node, address, RaftTrafficClass::Snapshot)
    }
}

/// Client for one peer and one traffic class.
pub(crate) struct Peer<RT: AsyncRuntime, T> {
    local: Arc<LocalIdentity>,
    rules: SharedRules<RT>,
    transport: T,
    to: RaftDestination,
    lane: RaftTrafficClass,
    /// Number of times that the timeout of entries has doubled.
    doublings: u32,
}

/// Failure of a call to a peer.
enum RaftCallError {
    Transport(TransportError),
    /// The response does not match the request.
    Nonsense,
}

impl From<WireError> for RaftCallError {
    fn from(_: WireError) -> Self {
        Self::Nonsense
    }
}

impl<RT: AsyncRuntime, T: Transport> Peer<RT, T> {
    pub(crate) const fn node(&self) -> NodeId {
        self.to.node
    }

    /// Extends openraft's timeout for a distant peer. openraft accepts a late response.
    fn timeout(&self, usual: Duration) -> Duration {
        let floor = self.rules.lock().timeout_floors.get(&self.to.node).copied();
        usual.max(floor.unwrap_or_default())
    }

    /// Fails while the leader with this vote must send nothing.
    fn check_may_send(&self, vote: &Vote) -> Result<(), Unreachable<Types<RT>>> {
        if self.rules.lock().is_quiet(vote.leader_id.term) {
            return Err(Unreachable::from_string("this leader has no quorum"));
        }
        Ok(())
    }

    /// Doubles the timeout of entries after a call has used it up, and resets it after a quick one.
    fn adapt_timeout(&mut self, took: Duration, usual: Duration, ttl: Duration) {
        if took >= ttl {
            self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
        } else if took < usual {
            self.doublings = 0;
        }
    }

    async fn call(
        &self,
        lane: RaftTrafficClass,
        body: Ask,
        ttl: Duration,
    ) -> Result<Answer, RaftCallError> {
        self.exchange(lane, body, ttl)
            .await?
            .body
            .ok_or(RaftCallError::Nonsense)
    }

    /// Sends a message and waits at most `ttl`. Any outcome except a response from the right peer
    /// is an error, so that silence never grants a vote.
    async fn exchange(
        &self,
        lane: RaftTrafficClass,
        body: Ask,
        ttl: Duration,
    ) -> Result<pb::ExchangeResponse, RaftCallError> {
        let message = pb::ExchangeRequest {
            header: Some(self.local.header(self.to.node)),
            body: Some(body),
        };
        let exchange = self.transport.exchange(&self.to, lane, message, ttl);
        let answer = RT::timeout(ttl, exchange)
            .await
            .map_err(|_| RaftCallError::Transport(TransportError::TimedOut))?
            .map_err(|error| self.failed(error))?;
        self.check(answer.header.as_ref())?;
        Ok(answer)
    }

    fn failed(&self, error: TransportError) -> RaftCallError {
        if let TransportError::OtherGeneration(theirs) = error {
            self.local.observe_generation(theirs);
        }
        RaftCallError::Transport(error)
    }

    /// Sends a handshake to find out whether the peer is in a newer generation.
    pub(crate) async fn handshake(&self, ttl: Duration) {
        // The call itself checks the peer's generation. A missing response is ignored.
        drop(
            self.call(RaftTrafficClass::Urgent, Ask::Greeting(pb::Blank {}), ttl)
                .await,
        );
    }

    /// Asks whether the peer has a history. An empty node joins that history, or stops if the peer
    /// knows it with another disk.
    pub(crate) async fn ask_history(&self, ttl: Duration) -> FoundingAnswer {
        match self
            .exchange(RaftTrafficClass::Urgent, Ask::Greeting(pb::Blank {}), ttl)
            .await
        {
            Ok(response) => match response.header.and_then(|header| header.history?.kind) {
                Some(Kind::Empty(pb::EmptyHistory { founds })) => FoundingAnswer::Empty { founds },
                Some(Kind::Unnamed(_) | Kind::Founded(_)) => FoundingAnswer::HasHistory,
                None => FoundingAnswer::Silent,
            },
            Err(RaftCallError::Transport(TransportError::Refused(why))) => {
                tracing::warn!(peer = %self.to.node, %why, "bootstrap rejected");
                FoundingAnswer::HasHistory
            }
            Err(RaftCallError::Transport(TransportError::OtherGeneration(theirs)))
                if theirs > self.local.generation() =>
            {
                FoundingAnswer::HasHistory
            }
            Err(_) => FoundingAnswer::Silent,
        }
    }

    fn check(&self, header: Option<&pb::Header>) -> Result<(), RaftCallError> {
        let from = self
            .local
            .admit_response(header)
            .map_err(|refused| RaftCallError::Transport(refused.into()))?;
        if from == self.to.node {
            Ok(())
        } else {
            Err(RaftCallError::Nonsense)
        }
    }

    async fn ballot(
        &self,
        request: VoteRequest<Types<RT>>,
        ttl: Duration,
        ask: fn(pb::Ballot) -> Ask,
    ) -> Result<VoteResponse<Types<RT>>, RaftCallError> {
        let ballot = pb::Ballot {
            vote: Some(wire::from_vote(&request.vote)),
            last: request.last_log_id.as_ref().map(wire::from_log_id),
            transfer: request.leadership_transfer_from.is_some(),
        };

        match self
            .call(RaftTrafficClass::Urgent, ask(ballot), ttl)
            .await?
        {
            Answer::Vote(result) | Answer::PreVote(result) => Ok(VoteResponse {
                vote: wire::to_vote(result.vote)?,
                vote_granted: result.granted,
                last_log_id: result.last.map(wire::to_log_id),
            }),
            _ => Err(RaftCallError::Nonsense),
        }
    }

    /// Tells the peer which voter takes over the leadership. That voter stands at once.
    pub(crate) async fn request_election(
        &self,
        lane: RaftTrafficClass,
        request: TransferLeaderRequest<Types<RT>>,
        ttl: Duration,
    ) -> Result<TransferLeaderResponse<Types<RT>>, RPCError<Types<RT>>> {
        let transfer = pb::Transfer {
            vote: Some(wire::from_vote(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().map(wire::from_log_id),
        };

        match self.call(lane, Ask::Transfer(transfer), ttl).await {
            Ok(Answer::Transfer(result)) if result.declined.is_empty() => Ok(Ok(())),
            // openraft only prints this error, so the peer's message need not be parsed.
            Ok(Answer::Transfer(_)) => Ok(Err(TransferLeaderError::LogNotFlushed {
                expected: request.last_log_id().copied(),
                actual: None,
            })),
            Ok(_) => Err(self.error(RaftCallError::Nonsense, RPCTypes::TransferLeader, ttl)),
            Err(failed) => Err(self.error(failed, RPCTypes::TransferLeader, ttl)),
        }
    }

    fn error(&self, failed: RaftCallError, action: RPCTypes, ttl: Duration) -> RPCError<Types<RT>> {
        match failed {
            RaftCallError::Transport(TransportError::TimedOut) => {
                // `id` is only printed.
                Timeout {
                    action,
                    id: self.local.header(self.to.node).from,
                    target: self.to.node.0,
                    timeout: ttl,
                }
                .into()
            }
            RaftCallError::Transport(error) => {
                tracing::debug!(peer = %self.to.node, %error, "no answer");
                Unreachable::from_string(error).into()
            }
            RaftCallError::Nonsense => Unreachable::from_string("invalid response").into(),
        }
    }
}

impl<RT: AsyncRuntime, T: Transport> RaftNetworkV2<Types<RT>> for Peer<RT, T> {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types<RT>>,
        option: RPCOption,
    ) -> Result<AppendResult<Types<RT>>, RPCError<Types<RT>>> {
        self.check_may_send(&request.vote)?;

        let mut bytes = 0;
        let fitting: Vec<_> = request
            .entries
            .iter()
            .take_while(|entry| {
                let is_first = bytes == 0;
                bytes += wire::entry_size(entry);
                is_first || bytes <= APPEND_BYTES
            })
            .collect();

        // Use the full timeout. A quarter less would cut the supported distance between sites by a
        // quarter (`Timing::round_trip_max`).
        let sent: usize = fitting.iter().map(|entry| wire::entry_size(entry)).sum();
        let usual = self.timeout(option.hard_ttl()) + time_for_bytes(sent);
        let has_entries = !fitting.is_empty();
        let ttl = if has_entries {
            usual * (1 << self.doublings)
        } else {
            usual
        };
        let previous = request.prev_log_id;
        let last_sent = fitting.last().map(|entry| entry.log_id).or(previous);
        let append = pb::Append {
            vote: Some(wire::from_vote(&request.vote)),
            previous: request.prev_log_id.as_ref().map(wire::from_log_id),
            entries: fitting.into_iter().map(wire::from_entry).collect(),
            committed: request.leader_commit.as_ref().map(wire::from_log_id),
        };

        let appended = async {
            let Answer::Append(appended) = self.call(self.lane, Ask::Append(append), ttl).await?
            else {
                return Err(RaftCallError::Nonsense);
            };

            Ok(match appended.result.ok_or(RaftCallError::Nonsense)? {
                pb::appended::Result::Success(_) => Ok(last_sent),
                pb::appended::Result::Conflict(_) => Err(AppendError::Conflict {
                    log_id: previous.ok_or(RaftCallError::Nonsense)?,
                    hint: None,
                }),
                pb::appended::Result::Higher(vote) => {
                    Err(AppendError::HigherVote(wire::to_vote(Some(vote))?))
                }
            })
        };
        let began = RT::Instant::now();
        let appended = appended.await;
        if has_entries {
            self.adapt_timeout(began.elapsed(), usual, ttl);
        }
        appended.map_err(|failed| self.error(failed, RPCTypes::AppendEntries, ttl))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<RT>>, RPCError<Types<RT>>> {
        let ttl = self.timeout(option.soft_ttl()) * VOTE_TIMEOUT_FACTOR;
        self.ballot(request, ttl, Ask::Vote)
            .await
            .map_err(|failed| self.error(failed, RPCTypes::Vote, ttl))
    }

    // openraft's default implementation always *grants*, which would make the pre-vote useless.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<RT>>, RPCError<Types<RT>>> {
        let ttl = self.timeout(option.soft_ttl());
        self.ballot(request, ttl, Ask::PreVote)
            .await
            .map_err(|failed| self.error(failed, RPCTypes::Vote, ttl))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types<RT>>, StreamingError<Types<RT>>> {
        self.check_may_send(&vote)?;

        let ttl = option.soft_ttl() + time_for_bytes(snapshot.snapshot.len());
        let transfer = SnapshotTransfer {
            opening: pb::SnapshotOpening {
                header: Some(self.local.header(self.to.node)),
                vote: Some(wire::from_vote(&vote)),
                snapshot: Some(wire::from_snapshot(&snapshot.meta, &snapshot.snapshot)),
            },
            content: snapshot.snapshot,
        };
        let sending = RT::timeout(
            ttl,
            self.transport.install_snapshot(&self.to, transfer, ttl),
        );

        let outcome = match RT::select2(cancel, sending).await {
            openraft::async_runtime::Select2::First(closed) => return Err(closed.into()),
            openraft::async_runtime::Select2::Second(outcome) => outcome,
        };
        let installed = async {
            let answer = outcome
                .map_err(|_| RaftCallError::Transport(TransportError::TimedOut))?
                .map_err(|error| self.failed(error))?;
            self.check(answer.header.as_ref())?;
            Ok(SnapshotResponse::new(wire::to_vote(answer.vote)?))
        };

        installed.await.map_err(
            |failed| match self.error(failed, RPCTypes::InstallSnapshot, ttl) {
                RPCError::Timeout(timeout) => timeout.into(),
                RPCError::Unreachable(unreachable) => unreachable.into(),
                other => Unreachable::from_string(other).into(),
            },
        )
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<RT>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types<RT>>, RPCError<Types<RT>>> {
        let ttl = self.timeout(option.soft_ttl());
        self.request_election(RaftTrafficClass::Urgent, request, ttl)
            .await
    }
}

fn time_for_bytes(bytes: usize) -> Duration {
    TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// A peer's response to a founder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FoundingAnswer {
    /// The peer has no history. `founds` is whether it is configured to found the cluster too.
    Empty { founds: bool },
    /// The peer has a history.
    HasHistory,
    /// The peer did not respond.
    Silent,
}
