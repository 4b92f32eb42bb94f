//! Pings the other nodes, to report which of them are reachable.

use super::margins::Margins;
use super::peers::PeerRpc;
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use crate::timing::timing;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::Consensus;
use twinsite_controller::report::ping_interval;
use twinsite_model::{NodeId, State};

/// Number of other edge nodes that an edge node pings in each round. Otherwise the pings grow with
/// the square of the nodes.
const EDGES_IN_TURN: usize = 4;

/// Pings the other nodes periodically, so that each node knows which peers it could reach as
/// leader, and how distant the voters are.
pub(crate) async fn ping_peers<M: NodeRuntime, P: PeerRpc>(
    raft: Consensus<M>,
    peers: P,
    heard: Arc<Mutex<BTreeSet<NodeId>>>,
    margins: Margins,
    stop: CancellationToken,
) {
    let mut last_edge = NodeId(0);
    loop {
        let interval = ping_interval(&timing(&raft));
        let others = peers.others();
        let voters = raft.status().borrow().voters().collect::<Vec<_>>();
        // A starting node may not know its voters yet, and must keep their stored round trips.
        if !voters.is_empty() {
            margins.retain_voters(|node| voters.contains(&node));
        }
        raft.set_round_trips(margins.estimated_round_trips());

        for node in &due(&raft.state(), raft.node(), &others, &mut last_edge) {
            let peers = peers.clone();
            let heard = Arc::clone(&heard);
            let node = *node;
            let margins = voters.contains(&node).then(|| margins.clone());
            // Each ping has its own task, so that a silent peer does not delay the others.
            drop(M::spawn(async move {
                let sent_at = M::boot_now();
                let answered = peers.ping(node, interval).await.is_ok();
                let now = M::boot_now();
                match margins {
                    Some(margins) if answered => {
                        margins.record_round_trip(now, node, now.since(sent_at));
                    }
                    Some(margins) => margins.record_unanswered(node),
                    None => {}
                }

                let mut heard = heard.lock();
                if answered {
                    heard.insert(node);
                } else {
                    heard.remove(&node);
                }
            }));
        }

        record_task_progress();
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = M::sleep(interval) => {}
        }
        // A removed node is no longer pinged, so no failed ping would take it off the list.
        heard.lock().retain(|node| others.contains(node));
    }
}

/// Returns the nodes to ping in this round. Edge nodes ping each other in turn, after `last_edge`.
fn due(state: &State, me: NodeId, others: &[NodeId], last_edge: &mut NodeId) -> Vec<NodeId> {
    let nodes = state.spec.iter().flat_map(|spec| &spec.nodes);
    let edges: BTreeSet<_> = nodes
        .filter(|node| !node.kind.votes())
        .map(|node| node.id)
        .collect();
    let (mut in_turn, mut due): (Vec<NodeId>, Vec<NodeId>) = others
        .iter()
        .partition(|node| edges.contains(&me) && edges.contains(node));
    in_turn.sort_unstable_by_key(|node| (*node <= *last_edge, *node));
    in_turn.truncate(EDGES_IN_TURN);
    *last_edge = in_turn.last().copied().unwrap_or(*last_edge);
    due.extend(in_turn);
    due
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::spec::{NodeKind, NodeSpec, from_toml};

    #[test]
    fn an_edge_node_pings_every_voter_and_the_other_edges_in_turn() {
        let mut spec =
            from_toml(include_str!("../../../../../deploy/example/cluster.toml")).unwrap();
        let voters = spec.nodes.len();
        let template = spec.nodes[0].clone();
        spec.nodes.extend((100..113).map(|id| NodeSpec {
            id: NodeId(id),
            kind: NodeKind::Edge,
            ..template.clone()
        }));

        let others: Vec<_> = spec
            .nodes
            .iter()
            .map(|node| node.id)
            .filter(|id| id.0 != 100)
            .collect();
        let state = State {
            spec: Some(Arc::new(spec)),
            ..State::default()
        };

        let mut last = NodeId(0);
        let rounds = [(); 3].map(|()| due(&state, NodeId(100), &others, &mut last));
        assert!(
            rounds
                .iter()
                .all(|round| round.len() == voters + EDGES_IN_TURN)
        );

        assert_eq!(
            rounds.into_iter().flatten().collect::<BTreeSet<_>>().len(),
            others.len()
        );
        assert_eq!(
            due(&state, template.id, &others, &mut last),
            others,
            "a voter pings all"
        );
    }
}
