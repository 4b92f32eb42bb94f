//! Graceful shutdown of a node.

use super::shared::NodeShared;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_agents::{transfer_leadership, wait_for_redis_handover};
use twinsite_proxy::CloseMode;

/// Grace period for requests in flight at shutdown.
const GRACE: Duration = Duration::from_secs(5);

/// Shuts down in order: leadership, floating IPs, requests, the log.
pub(super) async fn shut_down(
    shared: &NodeShared,
    follow_stop: CancellationToken,
    following: tokio::task::JoinHandle<()>,
) {
    tracing::info!("ending");
    if let Some(proxy) = &shared.proxy {
        proxy.set_draining(true);
    }
    transfer_leadership(shared.me, &shared.raft, &shared.controller_task).await;
    follow_stop.cancel();
    if !following.is_finished() {
        drop(following.await);
    }
    if let Some(proxy) = &shared.proxy {
        // Traffic that a provider routes here still arrives, and was served until now.
        shared.closing.cancel();
        for (ip, _) in proxy.served() {
            proxy.close_floating(&ip, CloseMode::Planned, GRACE).await;
        }
        proxy.shutdown(GRACE).await;
    }
    wait_for_redis_handover(shared.me, &shared.raft).await;
    shared.raft.shutdown().await;
}
