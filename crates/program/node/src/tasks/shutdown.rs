//! Graceful shutdown of a node.

use super::address::drain::drain_address;
use super::shared::NodeShared;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::stop_node;
use twinsite_proxy::CloseMode;

/// Grace period for requests in flight at shutdown.
const GRACE: Duration = Duration::from_secs(5);
/// The longest drain of the floating IPs, so that the service manager need not kill the node.
pub(super) const DRAIN_MAX: Duration = Duration::from_secs(10);

/// Shuts down in order: leadership, floating IPs, requests, the log. A broken node does not drain its addresses.
pub(super) async fn shut_down(
    shared: &NodeShared,
    is_broken: bool,
    follow_stop: CancellationToken,
    following: tokio::task::JoinHandle<()>,
) {
    tracing::info!("ending");
    if let Some(proxy) = &shared.proxy {
        proxy.set_draining(true);
    }
    let release = async {
        if !is_broken {
            drain(shared).await;
        }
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
    };
    stop_node(shared.me, &shared.raft, &shared.controller_task, release).await;
}

/// Lets the running requests finish under the lease, as a switchover does.
async fn drain(shared: &NodeShared) {
    let (Some(proxy), Some(spec)) = (&shared.proxy, shared.raft.state().spec.clone()) else { return };
    let served = proxy.served().into_iter().filter_map(|(ip, _)| spec.floating_ip(&ip));
    let drains = served.map(|ip| drain_address(proxy.clone(), ip));
    let _late = tokio::time::timeout(
        spec.policy.drain_timeout.0.min(DRAIN_MAX),
        futures_util::future::join_all(drains),
    )
    .await;
}
