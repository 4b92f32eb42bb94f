//! Pings the other nodes, to report which of them are reachable.

use crate::machine::NodeRuntime;
use crate::peers::PeerRpc;
use crate::timing::timing;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::Consensus;
use twinsite_model::NodeId;

/// Pings all other nodes periodically, so that each node knows which peers it could reach as leader.
pub async fn ping_peers<M: NodeRuntime, P: PeerRpc>(
    raft: Consensus<M>,
    peers: P,
    heard: Arc<Mutex<BTreeSet<NodeId>>>,
    stop: CancellationToken,
) {
    loop {
        let every = (timing(&raft).lease / 2).clamp(Duration::from_millis(100), Duration::from_secs(1));
        let others = peers.others();
        for node in &others {
            let (peers, heard, node) = (peers.clone(), Arc::clone(&heard), *node);
            drop(M::spawn(async move {
                let answered = peers.ping(node, every).await.is_ok();
                let mut heard = heard.lock().unwrap_or_else(PoisonError::into_inner);
                if answered {
                    heard.insert(node);
                } else {
                    heard.remove(&node);
                }
            }));
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = M::sleep(every) => {}
        }
        heard.lock().unwrap_or_else(PoisonError::into_inner).retain(|node| others.contains(node));
    }
}
