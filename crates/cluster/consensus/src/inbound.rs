//! Handles Raft requests from peers. The server side of a transport passes its messages here.

use crate::changes::StateBroadcast;
use crate::consensus::instance::RaftInstance;
use crate::disk::{self, Disk};
use crate::elections::schedule::ElectionSchedule;
use crate::identity::{LocalIdentity, MessageRejection};
use crate::pb::{self, exchange_request::Body as Ask, exchange_response::Body as Answer};
use crate::raft_types::{Snapshot, Types};
use crate::state_machine::StateMachine;
use crate::transport::SnapshotTransfer;
use crate::wire::{self, WireError};
use openraft::async_runtime::WatchReceiver;
use openraft::error::RaftError;
use openraft::raft::TransferLeaderRequest;
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest, VoteResponse};
use openraft::{AsyncRuntime, Raft};
use std::sync::Arc;
use tokio::sync::watch;
use twinsite_model::{DisabledRule, NodeId};

/// Handler for messages from peers. Cheap to clone.
pub struct InboundHandler<RT: AsyncRuntime> {
    pub(crate) instance: watch::Receiver<RaftInstance<RT>>,
    pub(crate) local: Arc<LocalIdentity>,
    pub(crate) published: Arc<StateBroadcast>,
    pub(crate) turns: Arc<ElectionSchedule<RT>>,
    pub(crate) started: watch::Receiver<bool>,
    pub(crate) disk: Arc<dyn Disk>,
}

impl<RT: AsyncRuntime> Clone for InboundHandler<RT> {
    fn clone(&self) -> Self {
        Self {
            instance: self.instance.clone(),
            local: Arc::clone(&self.local),
            published: Arc::clone(&self.published),
            turns: Arc::clone(&self.turns),
            started: self.started.clone(),
            disk: Arc::clone(&self.disk),
        }
    }
}

impl From<WireError> for MessageRejection {
    fn from(_: WireError) -> Self {
        Self::Malformed
    }
}

impl<RT: AsyncRuntime> InboundHandler<RT> {
    fn raft(&self) -> Raft<Types<RT>, StateMachine> {
        self.instance.borrow().raft.clone()
    }

    /// Handles one message. The caller must have authenticated the sender as the node in the
    /// header.
    pub async fn exchange(
        &self,
        message: pb::ExchangeRequest,
    ) -> Result<pb::ExchangeResponse, MessageRejection> {
        let header = message.header.as_ref();
        let admitted = match message.body {
            // A node answers handshakes even before it participates, so that two nodes starting
            // together do not wait for each other.
            Some(Ask::Greeting(_)) => self.recognize(header),
            _ => self.admit(header),
        };

        let from = match admitted {
            // The sender finds the conflict in this node's header.
            Err(MessageRejection::OtherHistory(from) | MessageRejection::OtherDisk(from)) => {
                return Ok(pb::ExchangeResponse {
                    header: Some(self.local.header(from)),
                    body: None,
                });
            }
            admitted => admitted?,
        };

        let answer = match message.body.ok_or(MessageRejection::Malformed)? {
            Ask::Append(append) => Answer::Append(self.append(from, append).await?),
            Ask::Vote(ballot) => {
                // Record this before the vote reaches the disk, which takes time. Only a node that
                // won the pre-vote requests a vote.
                self.turns.record_vote();
                Answer::Vote(self.voted(self.raft().vote(self.vote_request(ballot)?).await)?)
            }
            Ask::PreVote(ballot) => {
                self.turns.record_pre_vote_request();
                Answer::PreVote(self.voted(self.raft().pre_vote(self.vote_request(ballot)?).await)?)
            }
            Ask::Greeting(pb::Blank {}) => Answer::Greeting(pb::Blank {}),
            Ask::Transfer(transfer) => Answer::Transfer(self.transfer(transfer).await?),
        };

        Ok(pb::ExchangeResponse {
            header: Some(self.local.header(from)),
            body: Some(answer),
        })
    }

    /// Installs a snapshot. The caller must have authenticated the sender.
    pub async fn install_snapshot(
        &self,
        transfer: SnapshotTransfer,
    ) -> Result<pb::InstallSnapshotResponse, MessageRejection> {
        let SnapshotTransfer { opening, content } = transfer;
        let from = self.admit(opening.header.as_ref())?;
        let vote = wire::to_vote(opening.vote)?;
        let meta = wire::to_snapshot(
            opening.snapshot.ok_or(MessageRejection::Malformed)?,
            &content,
        )?;

        let installed = self
            .raft()
            .install_full_snapshot(
                vote,
                Snapshot {
                    meta,
                    snapshot: content,
                },
            )
            .await;
        let answer = installed.map_err(|_| MessageRejection::NotTakingPart)?;

        // openraft skips a snapshot whose entries are already in the log and committed. The
        // response reports them as durable, but some may still be queued. The disk writes in order,
        // so an empty write waits for them.
        disk::write(&*self.disk, Vec::new())
            .await
            .map_err(|_| MessageRejection::NotTakingPart)?;
        if answer.vote == vote {
            self.turns.record_leader_contact(from);
        }

        Ok(pb::InstallSnapshotResponse {
            header: Some(self.local.header(from)),
            vote: Some(wire::from_vote(&answer.vote)),
        })
    }

    /// Checks whether a message with this header would be accepted, and returns its sender. A
    /// transport can call this before it receives the body.
    pub fn admit(&self, header: Option<&pb::Header>) -> Result<NodeId, MessageRejection> {
        let from = self.recognize(header)?;
        if !*self.started.borrow() || self.published.stopped().is_some() {
            return Err(MessageRejection::NotTakingPart);
        }
        Ok(from)
    }

    /// Checks the history and the disk of a peer that calls a service other than Raft. The caller
    /// must have authenticated the sender as the node in the header. Generations are left to Raft's
    /// own messages.
    pub fn admit_caller(&self, header: &pb::Header) -> Result<(), MessageRejection> {
        let must_compare = header.generation == self.local.generation().0;
        let must_compare = DisabledRule::CallersNotCompared.hook(must_compare, false);
        if must_compare {
            self.local.admit(Some(header))?;
        }
        Ok(())
    }

    /// Validates the header and returns the sender. Rejects a removed node.
    fn recognize(&self, header: Option<&pb::Header>) -> Result<NodeId, MessageRejection> {
        let from = self.local.admit(header)?;
        if self.published.is_excluded(from) {
            Err(MessageRejection::Retired(from))
        } else {
            Ok(from)
        }
    }

    async fn append(
        &self,
        from: NodeId,
        append: pb::Append,
    ) -> Result<pb::Appended, MessageRejection> {
        let request = AppendEntriesRequest {
            vote: wire::to_vote(append.vote)?,
            prev_log_id: append.previous.map(wire::to_log_id),
            entries: append
                .entries
                .into_iter()
                .map(wire::to_entry)
                .collect::<Result<_, _>>()?,
            leader_commit: append.committed.map(wire::to_log_id),
        };

        let response = self
            .raft()
            .append_entries(request)
            .await
            .map_err(|_| MessageRejection::NotTakingPart)?;
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            self.turns.record_leader_contact(from);
        }

        let result = match response {
            Ok(_) => pb::appended::Result::Success(pb::Blank {}),
            Err(AppendError::Conflict { .. }) => pb::appended::Result::Conflict(pb::Blank {}),
            Err(AppendError::HigherVote(vote)) => {
                pb::appended::Result::Higher(wire::from_vote(&vote))
            }
        };
        Ok(pb::Appended {
            result: Some(result),
        })
    }

    fn voted(
        &self,
        result: Result<VoteResponse<Types<RT>>, RaftError<Types<RT>>>,
    ) -> Result<pb::BallotResult, MessageRejection> {
        let response = result.map_err(|_| MessageRejection::NotTakingPart)?;
        if response.vote_granted {
            self.turns.record_vote();
        }
        Ok(from_vote_response(&response))
    }

    async fn transfer(
        &self,
        transfer: pb::Transfer,
    ) -> Result<pb::TransferResult, MessageRejection> {
        let vote = wire::to_vote(transfer.vote)?;
        let request =
            TransferLeaderRequest::new(vote, transfer.to, transfer.last.map(wire::to_log_id));
        let result = self.raft().handle_transfer_leader(request).await;
        let result = result.map_err(|_| MessageRejection::NotTakingPart)?;
        Ok(pb::TransferResult {
            declined: result
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default(),
        })
    }

    /// A ballot only says that a leader has asked for the election. That leader has the term before
    /// the ballot's, and a term has one leader. So a transfer from an earlier leader overrides no
    /// lease of a later one.
    fn vote_request(&self, ballot: pb::Ballot) -> Result<VoteRequest<Types<RT>>, WireError> {
        let vote = wire::to_vote(ballot.vote)?;
        let own = self.raft().metrics().borrow_watched().vote;
        let is_from_own_leader = own.committed && own.leader_id.term + 1 == vote.leader_id.term;
        Ok(VoteRequest {
            vote,
            last_log_id: ballot.last.map(wire::to_log_id),
            leadership_transfer_from: (ballot.transfer && is_from_own_leader).then_some(own),
        })
    }
}

fn from_vote_response<RT: AsyncRuntime>(response: &VoteResponse<Types<RT>>) -> pb::BallotResult {
    pb::BallotResult {
        vote: Some(wire::from_vote(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(wire::from_log_id),
    }
}
