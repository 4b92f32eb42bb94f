//! Confirms the stored state of a starting node.
//!
//! An application with `policy.one_site` may have moved while this host was down. Clients that
//! still have the host's address must not reach the former site.

use crate::tasks::shared::NodeShared;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use twinsite_cluster_tasks::confirmed_state;

/// Time after which a node without a quorum relies on the last site that it knows. It allows for a
/// tunnel that comes up late after a boot.
const QUORUM_WAIT: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Ends the doubt with which the proxy starts. Never returns.
pub(crate) async fn confirm(shared: Arc<NodeShared>) {
    timeout(QUORUM_WAIT, catch_up(&shared)).await.ok();
    if let Some(proxy) = &shared.proxy {
        proxy.set_state_in_doubt(false);
    }
    std::future::pending::<()>().await;
}

/// Returns when the proxy routes by a state that a quorum has confirmed.
async fn catch_up(shared: &NodeShared) {
    let node = &shared.node;
    let confirmed = loop {
        match confirmed_state(&node.raft, &node.peers, node.me, READ_TIMEOUT).await {
            Some(state) => break state.revision,
            None => sleep(RETRY_INTERVAL).await,
        }
    };

    while shared.published.load(Ordering::Acquire) < confirmed.0 {
        sleep(RETRY_INTERVAL).await;
    }
}
