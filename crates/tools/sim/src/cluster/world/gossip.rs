//! The session service's dependencies in the simulation: the machine's clock, the peer network and
//! the log.

use super::net::NetHandle;
use crate::runtime::{ProcessId, Raft, SimInstant, SimRuntime, spawn};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{NodeRuntime, PeerRpc};
use twinsite_consensus::AsyncRuntime;
use twinsite_consensus::runtime::traits::Instant;
use twinsite_model::{ApplyResult, Command, Proposal, RoomKey, State};
use twinsite_rooms::{
    BoxFuture, Gossip, PeerGossip, PeersAnswer, PinProposalError, Proposer, Runtime, RuntimeInstant,
};

/// Timeout of one message to one node.
const SPREAD_TIMEOUT: Duration = Duration::from_millis(500);

/// The clock and executor of a simulated process.
pub(super) struct ProcessRuntime(pub(super) ProcessId);

impl Runtime for ProcessRuntime {
    fn now(&self) -> RuntimeInstant {
        RuntimeInstant(SimInstant::now().0.0)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(SimRuntime::sleep(duration))
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        drop(spawn(self.0, work));
    }
}

/// Gossip over the simulated network.
pub(super) struct SimGossip(pub(super) NetHandle);

impl PeerGossip for SimGossip {
    fn broadcast(&self, gossip: Gossip) {
        let gossip = Arc::new(gossip);
        for node in self.0.others() {
            let end = self.0.clone();
            let gossip = Arc::clone(&gossip);
            drop(SimRuntime::spawn(async move {
                let request = end.ask_rooms(node, SPREAD_TIMEOUT, move |sessions| {
                    sessions.receive(Gossip::clone(&gossip));
                });
                drop(request.await); // a lost pin is sent again while its room is in use
            }));
        }
    }

    fn ask_peers(&self, room: RoomKey, timeout: Duration) -> BoxFuture<'_, PeersAnswer> {
        Box::pin(async move {
            let ask = |node| {
                self.0
                    .ask_rooms(node, timeout, move |sessions| sessions.answer(room))
            };
            let mut all = PeersAnswer {
                pin: None,
                complete: true,
            };

            for answer in join_all(self.0.others().into_iter().map(ask)).await {
                match answer {
                    Ok(Some(pin)) if all.pin.as_ref().is_none_or(|best| pin.outranks(best)) => {
                        all.pin = Some(pin);
                    }
                    Ok(_) => {}
                    Err(_) => all.complete = false,
                }
            }
            all
        })
    }
}

/// Proposes session commands through the current leader.
pub(super) struct LogProposer {
    pub(super) end: NetHandle,
    pub(super) raft: Raft,
}

impl Proposer for LogProposer {
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<ApplyResult, PinProposalError>> {
        Box::pin(async move {
            let leader = self
                .raft
                .status()
                .borrow()
                .leader
                .ok_or(PinProposalError::NoLeader)?;

            let proposal = Proposal {
                at: SimRuntime::wall_now(),
                by: format!("node {}", self.end.node),
                request: None,
                expected_revision: None,
                preconditions: Vec::new(),
                command,
            };
            if leader == self.end.node {
                return self
                    .raft
                    .propose(&proposal)
                    .await
                    .map_err(|_| PinProposalError::NoLeader);
            }
            let response = self.end.propose(leader, proposal, SPREAD_TIMEOUT).await;
            response.map_err(|_| PinProposalError::NoLeader)
        })
    }

    fn state(&self) -> Arc<State> {
        self.raft.state()
    }
}
