//! Connects session placement to this node's store, peers and proxy.

use crate::error::NodeError;
use crate::peer::PeerClient;
use crate::tasks::Raft;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin as Pinned;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use twinsite_cluster_tasks::{NodeRuntime, PeerRpc as _};
use twinsite_consensus::TokioRuntime;
use twinsite_model::node_as_author;
use twinsite_model::spec::SessionStoreKind;
use twinsite_model::{
    ApplyResult, Command, NodeId, NodeName, Proposal, RoomKey, State, UpstreamName,
};
use twinsite_node_config::config::HostConfig;
use twinsite_proxy::{RoomDirectory, RoomPlacementError};
use twinsite_rooms::{
    BoxFuture, EmbeddedStore, Gossip, PeerGossip, PeersAnswer, PinProposalError, PinStore,
    PlacementError, Proposer, RedisConfig, RedisStore, RoomPin, Sessions,
};

/// Maximum messages in flight to one peer, enough for all pins of a full cache. Excess messages are
/// dropped; pins still in use are resent at the next refresh.
const IN_FLIGHT_MAX: usize = 512;
/// Timeout for one message to one node.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Creates the store that the specification names.
pub(crate) fn store(
    loaded: &HostConfig,
    raft: &Raft,
    peers: &PeerClient,
) -> Result<Arc<dyn PinStore>, NodeError> {
    let spec = &loaded.spec;
    if spec.sessions.store == SessionStoreKind::Embedded {
        let proposer = LogProposer {
            me: loaded.me.id,
            name: loaded.me.name.clone(),
            raft: raft.clone(),
            peers: peers.clone(),
        };
        return Ok(Arc::new(EmbeddedStore::new(proposer)));
    }

    let own = &loaded.node.sessions;
    let url = spec.sessions.url.as_deref().unwrap_or_default();
    let mut config = RedisConfig::new(
        spec.cluster.clone(),
        loaded.me.id,
        url,
        own.ca_file.as_deref(),
    )
    .map_err(|error| {
        NodeError::Usage(format!("{}: {error}", loaded.node.cluster_file.display()))
    })?;
    config.server.dial = loaded.node.dial.clone();
    config.audit = spec.sessions.audit;
    config.server.credentials = super::redis::credentials(&loaded.node);
    Ok(Arc::new(RedisStore::start(config)))
}

/// Proposes session commands, through the leader if this node does not lead.
struct LogProposer {
    me: NodeId,
    name: NodeName,
    raft: Raft,
    peers: PeerClient,
}

impl Proposer for LogProposer {
    /// Makes one attempt to commit a command of the embedded session store. If the state refuses
    /// the command, the `ApplyResult` says so.
    ///
    /// Every other failure counts as `NoLeader`, which the store reports as being unavailable for
    /// this call. After a timeout, the command may still commit.
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<ApplyResult, PinProposalError>> {
        Box::pin(async move {
            let leader = self
                .raft
                .status()
                .borrow()
                .leader
                .ok_or(PinProposalError::NoLeader)?;

            let proposal = Proposal {
                at: TokioRuntime::wall_now(),
                by: node_as_author(&self.name),
                request: None,
                expected_revision: None,
                preconditions: Vec::new(),
                command,
            };
            if leader == self.me {
                return self
                    .raft
                    .propose(&proposal)
                    .await
                    .map_err(|_| PinProposalError::NoLeader);
            }

            // Only the leader appends to the log, so a follower forwards the proposal.
            let result = self
                .peers
                .propose_session(leader, &proposal, CALL_TIMEOUT)
                .await;
            result.map_err(|_| PinProposalError::NoLeader)
        })
    }

    fn state(&self) -> Arc<State> {
        self.raft.state()
    }
}

/// Exchanges room placements with the other nodes.
pub(crate) struct GrpcPeerGossip {
    peers: PeerClient,
    /// One limit per node, so that a silent node cannot starve the others.
    slots: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl GrpcPeerGossip {
    /// Creates the gossip on top of this peer client.
    pub(crate) fn new(peers: PeerClient) -> Self {
        Self {
            peers,
            slots: Mutex::default(),
        }
    }
}

/// Acquires an in-flight slot for each of these nodes. Skips the nodes that have none left.
fn acquire_slots(
    slots: &mut BTreeMap<NodeId, Arc<Semaphore>>,
    nodes: &[NodeId],
) -> Vec<(NodeId, OwnedSemaphorePermit)> {
    slots.retain(|node, _| nodes.contains(node));
    let mut place = |node: NodeId| {
        let room = slots
            .entry(node)
            .or_insert_with(|| Arc::new(Semaphore::new(IN_FLIGHT_MAX)));
        Some((node, Arc::clone(room).try_acquire_owned().ok()?))
    };
    nodes.iter().filter_map(|node| place(*node)).collect()
}

/// Returns the highest-ranking pin, and whether every peer responded. Each call has its own
/// timeout.
async fn gather_answers<E>(
    mut answers: FuturesUnordered<impl Future<Output = Result<Option<RoomPin>, E>>>,
) -> PeersAnswer {
    let mut all = PeersAnswer {
        pin: None,
        complete: true,
    };
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Some(pin)) if all.pin.as_ref().is_none_or(|best| pin.outranks(best)) => {
                all.pin = Some(pin);
            }
            Ok(_) => {}
            Err(_) => all.complete = false,
        }
    }
    all
}

impl PeerGossip for GrpcPeerGossip {
    fn broadcast(&self, gossip: Gossip) {
        let gossip = Arc::new(gossip);
        let mut slots = self.slots.lock();
        for (node, place) in acquire_slots(&mut slots, &self.peers.others()) {
            let peers = self.peers.clone();
            let gossip = Arc::clone(&gossip);
            tokio::spawn(
                async move {
                    // resent while the room is in use
                    drop(peers.send_gossip(node, &gossip, CALL_TIMEOUT).await);
                    drop(place);
                }
                .boxed(),
            );
        }
    }

    fn ask_peers(&self, room: RoomKey, timeout: Duration) -> BoxFuture<'_, PeersAnswer> {
        Box::pin(async move {
            let queries = self
                .peers
                .others()
                .into_iter()
                .map(|node| self.peers.query_pin(node, room, timeout));
            gather_answers(queries.collect()).await
        })
    }
}

/// Room lookups for the proxy.
pub(crate) struct ProxyRooms {
    pub sessions: Sessions,
    pub peers: PeerClient,
    /// The nodes that answer pings. A request does not wait for the others.
    pub heard: Arc<Mutex<BTreeSet<NodeId>>>,
    /// Runtime of the peer connections. A proxy core may be busy, or may stop.
    pub runtime: tokio::runtime::Handle,
}

impl RoomDirectory for ProxyRooms {
    fn remembered(&self, room: RoomKey) -> Option<UpstreamName> {
        self.sessions.remembered(room)
    }

    fn last_known(&self, room: RoomKey) -> Option<UpstreamName> {
        self.sessions.answer(room).map(|pin| pin.upstream)
    }

    fn find_at_peers(&self, key: RoomKey) -> BoxFuture<'_, Option<UpstreamName>> {
        let peers = self.peers.clone();
        let heard = self.heard.lock().clone();
        let search = self.runtime.spawn(async move {
            let mut calls: FuturesUnordered<_> = heard
                .into_iter()
                .map(|node| peers.find_upstream(node, key, CALL_TIMEOUT))
                .collect();
            loop {
                if let Ok(Some(upstream)) = calls.next().await? {
                    return Some(upstream);
                }
            }
        });
        Box::pin(async move { search.await.ok()? })
    }

    fn place<'a>(
        &'a self,
        client: std::net::IpAddr,
        room: RoomKey,
        proposal: UpstreamName,
        replace: Option<UpstreamName>,
    ) -> Pinned<Box<dyn Future<Output = Result<UpstreamName, RoomPlacementError>> + Send + 'a>>
    {
        Box::pin(async move {
            let placed = self
                .sessions
                .place_for(Some(client), room, proposal, replace)
                .await;
            placed
                .map(|placed| placed.upstream)
                .map_err(|refused| match refused {
                    PlacementError::QuorumUnknown => RoomPlacementError::QuorumUnknown,
                    PlacementError::TooManyNewRooms => RoomPlacementError::TooManyNew,
                })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};
    use twinsite_model::Token;

    fn pin_at(upstream: &str, version: u64) -> RoomPin {
        RoomPin {
            upstream: UpstreamName::new(upstream).unwrap(),
            version,
            token: Token::new(1, 1),
        }
    }

    fn now<T>(future: impl Future<Output = T>) -> T {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(value) => value,
            Poll::Pending => panic!("it waits"),
        }
    }

    #[test]
    fn a_silent_peer_makes_the_best_answer_incomplete() {
        type Answer = Result<Option<RoomPin>, &'static str>;

        let gathered = |answers: Vec<Answer>| {
            now(gather_answers(
                answers.into_iter().map(std::future::ready).collect(),
            ))
        };
        let best = gathered(vec![
            Ok(Some(pin_at("one", 5))),
            Err("silent"),
            Ok(Some(pin_at("two", 7))),
            Ok(None),
        ]);
        assert_eq!(
            best,
            PeersAnswer {
                pin: Some(pin_at("two", 7)),
                complete: false
            }
        );

        assert_eq!(
            gathered(vec![Ok(None), Ok(None)]),
            PeersAnswer {
                pin: None,
                complete: true
            }
        );
        assert_eq!(
            gathered(vec![Ok(None), Err("silent")]),
            PeersAnswer {
                pin: None,
                complete: false
            }
        );
        assert_eq!(
            gathered(vec![]),
            PeersAnswer {
                pin: None,
                complete: true
            },
            "there is no other node"
        );
    }

    #[test]
    fn a_silent_node_takes_no_slots_from_the_others() {
        let silent = NodeId(1);
        let healthy = NodeId(2);
        let mut slots = BTreeMap::new();
        let mut held = Vec::new();
        for _ in 0..=IN_FLIGHT_MAX {
            let reached = acquire_slots(&mut slots, &[silent, healthy]);
            assert!(reached.iter().any(|(node, _)| *node == healthy));
            held.extend(reached.into_iter().filter(|(node, _)| *node == silent));
        }
        assert_eq!(held.len(), IN_FLIGHT_MAX, "bounded for each");
        assert!(
            acquire_slots(&mut slots, &[healthy]).len() == 1 && slots.len() == 1,
            "a removed node is forgotten"
        );
    }
}
