//! Learns the targets of the other voters, so that this node can send through them from the moment
//! it leads.

use crate::peer::PeerClient;
use crate::tasks::shared::NodeShared;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::NodeId;
use twinsite_notify::{LocalTargets, NotificationDispatcher, NotificationSender};

/// Interval between requests for the targets, which change only when a node restarts.
const LIST_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the dispatcher's targets equal to those of all voters together. Never returns.
pub(super) async fn follow(
    shared: &NodeShared,
    local: &LocalTargets,
    dispatcher: &NotificationDispatcher,
) {
    let mut known = BTreeMap::new();
    dispatcher.set_targets(senders(local, &known, &shared.node.peers));
    loop {
        let others = other_voters(shared);
        let lists = join_all(
            others
                .iter()
                .map(|node| shared.node.peers.list_targets(*node)),
        )
        .await;

        // An unreachable voter keeps its last list, so that the messages for its targets wait.
        known.retain(|node, _| others.contains(node));
        known.extend(
            others
                .into_iter()
                .zip(lists)
                .filter_map(|(node, keys)| Some((node, keys.ok()?))),
        );
        dispatcher.set_targets(senders(local, &known, &shared.node.peers));
        tokio::time::sleep(LIST_INTERVAL).await;
    }
}

/// Returns an empty list on a node that cannot lead.
fn other_voters(shared: &NodeShared) -> Vec<NodeId> {
    let state = shared.node.raft.state();
    let voters = state
        .spec
        .iter()
        .flat_map(|spec| &spec.nodes)
        .filter(|node| node.kind.votes());
    let (me, others): (Vec<_>, Vec<_>) = voters
        .map(|node| node.id)
        .partition(|node| *node == shared.node.me);
    if me.is_empty() { Vec::new() } else { others }
}

/// Returns the senders of each target, with this node's first.
fn senders(
    local: &LocalTargets,
    known: &BTreeMap<NodeId, Vec<String>>,
    peers: &PeerClient,
) -> BTreeMap<String, Vec<NotificationSender>> {
    let mut senders: BTreeMap<_, Vec<_>> = local
        .keys()
        .into_iter()
        .map(|key| (key.clone(), local.sender(&key).into_iter().collect()))
        .collect();
    for (node, keys) in known {
        for key in keys {
            senders.entry(key.clone()).or_default().push(through(
                peers.clone(),
                *node,
                key.clone(),
            ));
        }
    }
    senders
}

fn through(peers: PeerClient, node: NodeId, key: String) -> NotificationSender {
    Arc::new(move |message| {
        let peers = peers.clone();
        let key = key.clone();
        Box::pin(async move { peers.notify(node, key, &message).await })
    })
}
