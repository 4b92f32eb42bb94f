//! Graceful shutdown of a node.

use super::shared::Shared;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_agents::{hand_leadership_over, wait_for_redis_handover};
use twinsite_proxy::Closing;

/// Grace period for requests in flight at shutdown.
const GRACE: Duration = Duration::from_secs(5);

/// Shuts down in order: leadership, floating IPs, requests, the log.
pub(super) async fn end(
    shared: &Shared,
    follow_stop: CancellationToken,
    following: tokio::task::JoinHandle<()>,
) {
    tracing::info!("ending");
    if let Some(proxy) = &shared.proxy {
        proxy.set_draining(true);
    }
    hand_leadership_over(shared.me, &shared.raft).await;
    follow_stop.cancel();
    if !following.is_finished() {
        drop(following.await);
    }
    if let Some(proxy) = &shared.proxy {
        // Traffic that a provider routes here still arrives, and was served until now.
        shared.closing.cancel();
        for (ip, _) in proxy.served() {
            proxy.close_floating(&ip, Closing::Planned, GRACE).await;
        }
        proxy.shutdown(GRACE).await;
    }
    wait_for_redis_handover(shared.me, &shared.raft).await;
    shared.raft.shutdown().await;
}
