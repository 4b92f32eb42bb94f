//! Copies private keys between the serving nodes. A new key is sent before its record is committed,
//! and a node that missed it fetches it.
//!
//! Witnesses store no keys.
//!
//! The records in the replicated state name a key only by its ID.

use crate::peer::on_store;
use crate::tasks::proposer;
use crate::tasks::shared::NodeShared;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use twinsite_acme::{KeyStore, PrivateKey};
use twinsite_cluster_tasks::{NodeRuntime, record_task_progress};
use twinsite_consensus::TokioRuntime;
use twinsite_model::acme::KeyId;
use twinsite_model::{NodeId, State};

/// Timeout of one call to another node. API clients wait 1.5 s for a call that includes it.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_millis(900);
/// Interval between checks of all key files, and the minimum age of a key that is removed.
const SWEEP_INTERVAL: Duration = Duration::from_hours(1);

fn other_serving_nodes(shared: &NodeShared) -> Vec<NodeId> {
    serving_nodes(&shared.node.raft.state())
        .into_iter()
        .filter(|node| *node != shared.node.me)
        .collect()
}

/// Stores a key on this node, unless it is a witness, and on the reachable serving nodes.
pub(super) async fn share(shared: &NodeShared, key: &PrivateKey) -> Result<(), String> {
    if let Some(store) = &shared.keys {
        let key = key.clone();
        on_store(store, move |store| store.put(&key)).await?;
    }

    let others = other_serving_nodes(shared);
    let results = join_all(
        others
            .iter()
            .map(|node| shared.node.peers.put_key(*node, key, CALL_TIMEOUT)),
    )
    .await;
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        tracing::info!(%error, "private key not delivered; the node will fetch it");
    }

    let is_stored = shared.keys.is_some() || results.iter().any(Result::is_ok);
    if is_stored {
        Ok(())
    } else {
        Err("no serving node has stored the key: see `twinsite status`".to_owned())
    }
}

/// Returns a key from this node's store, or fetches it into the store. Gives up when every other
/// serving node lacks it, or after `wait`.
///
/// A `wait` of zero still asks each node once. A fetched key is returned even if storing it fails.
/// A witness always gets `None`.
pub(super) async fn find(shared: &NodeShared, id: &KeyId, wait: Duration) -> Option<PrivateKey> {
    let store = shared.keys.as_ref()?;
    let deadline = Instant::now() + wait;

    loop {
        let wanted = id.clone();
        if let Ok(Some(key)) = on_store(store, move |store| Ok(store.get(&wanted))).await {
            return Some(key);
        }

        let others = other_serving_nodes(shared);
        let results = join_all(
            others
                .iter()
                .map(|node| shared.node.peers.get_key(*node, id, CALL_TIMEOUT)),
        )
        .await;

        let all_responded = results.iter().all(Result::is_ok);
        if let Some(key) = results.into_iter().flatten().flatten().next() {
            let copy = key.clone();
            match on_store(store, move |store| store.put(&copy)).await {
                Ok(()) => tracing::info!(key = %id, "private key fetched from another node"),
                Err(error) => tracing::debug!(error, "private key could not be stored"),
            }
            return Some(key);
        }

        // A retry can help only if a node has not responded, and may have the key.
        if all_responded || Instant::now() >= deadline {
            return None;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Fetches the keys that the state names and this node lacks, and removes those that it no longer
/// names.
///
/// Never returns on a serving node.
pub(super) async fn replicate(shared: Arc<NodeShared>) {
    let Some(store) = &shared.keys else { return };
    let mut stored_keys = BTreeSet::new();
    let mut next_sweep = Instant::now() + SWEEP_INTERVAL;

    loop {
        record_task_progress();
        TokioRuntime::next_round(CHECK_INTERVAL).await;
        for id in shared.node.raft.state().acme.keys() {
            if !stored_keys.contains(id) && ensure_stored(&shared, store, id).await {
                stored_keys.insert(id.clone());
            }
        }

        // Only a current state shows that a key is unused, so `catch_up` waits until this node has
        // applied all committed commands. Young keys stay, because a key arrives before its record.
        if Instant::now() >= next_sweep
            && timeout(CALL_TIMEOUT, proposer::catch_up(&shared))
                .await
                .is_ok()
        {
            let state = shared.node.raft.state();
            let sweep = on_store(store, move |store| {
                store.remove_unused(&state.acme.keys(), SWEEP_INTERVAL);
                Ok(())
            });
            drop(sweep.await);

            // All keys are checked again, so that a lost file is fetched anew.
            stored_keys = BTreeSet::new();
            next_sweep = Instant::now() + SWEEP_INTERVAL;
        }
    }
}

/// Makes one attempt to fetch a key that this node lacks. Returns whether the store has it now.
async fn ensure_stored(shared: &NodeShared, store: &KeyStore, id: &KeyId) -> bool {
    if find(shared, id, Duration::ZERO).await.is_none() {
        return false;
    }

    // `find` also returns a key that it could not store.
    let wanted = id.clone();
    on_store(store, move |store| Ok(store.get(&wanted).is_some())).await == Ok(true)
}

/// Interval between checks of the state.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the serving nodes, sorted by id.
pub(super) fn serving_nodes(state: &State) -> BTreeSet<NodeId> {
    let nodes = state.spec.iter().flat_map(|spec| &spec.nodes);
    nodes
        .filter(|node| node.kind.serves())
        .map(|node| node.id)
        .collect()
}
