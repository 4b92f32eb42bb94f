//! Graceful shutdown of a node.

use super::address::drain::drain_address;
use super::address::relay::HostRelay;
use super::shared::NodeShared;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::stop_node;
use twinsite_consensus::TokioRuntime;
use twinsite_floating_ip::ADMISSION_DELAY;
use twinsite_proxy::CloseMode;

/// Grace period for requests in flight at shutdown.
const GRACE: Duration = Duration::from_secs(5);
/// The longest drain of the floating IPs, so that the service manager need not kill the node.
pub(super) const DRAIN_MAX: Duration = Duration::from_secs(10);
const DRAIN_POLL: Duration = Duration::from_millis(10);

/// Why a node shuts down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShutdownCause {
    Signal,
    /// A new process replaces the node, and this one keeps the connections.
    Reload,
    /// A vital part has failed. The node does not drain its addresses.
    Failure,
}

/// Shuts down in order: leadership, floating IPs, requests, the log.
pub(super) async fn shut_down(
    shared: &NodeShared,
    cause: ShutdownCause,
    follow_stop: CancellationToken,
    following: tokio::task::JoinHandle<()>,
) {
    tracing::info!(?cause, "ending");
    let keeps = cause == ShutdownCause::Reload;
    if let Some(proxy) = shared.proxy.as_ref().filter(|_| !keeps) {
        proxy.set_draining(true);
    }
    let release = async {
        if let Some(host) = shared.relay.as_ref().filter(|_| cause != ShutdownCause::Failure) {
            drain(shared, host, keeps).await;
            if !keeps {
                host.close_all().await; // while this node may still be the owner that relays them
            }
        }
        follow_stop.cancel();
        if !following.is_finished() {
            drop(following.await);
        }
        let Some(host) = &shared.relay else { return };
        // Traffic that a provider routes here still arrives, and was served until now.
        shared.closing.cancel();
        if keeps && !host.proxy.served().is_empty() {
            tokio::time::sleep(ADMISSION_DELAY).await; // a routed address accepts until then
        }
        for (ip, _) in host.proxy.served() {
            if keeps {
                host.relay.finish_handover::<TokioRuntime>(&ip, GRACE).await;
            }
            host.proxy.close_floating(&ip, CloseMode::Planned, GRACE).await;
        }
        if keeps {
            host.proxy.retire().await;
        } else {
            host.close_all().await;
            host.proxy.shutdown(GRACE).await;
        }
    };
    stop_node(shared.me, &shared.raft, &shared.controller_task, release).await;
}

/// Lets the running requests finish under the lease, as a switchover does.
async fn drain(shared: &NodeShared, host: &HostRelay, keeps: bool) {
    let Some(spec) = shared.raft.state().spec.clone() else { return };
    let served = host.proxy.served().into_iter().filter_map(|(ip, _)| spec.floating_ip(&ip));
    let drains = futures_util::future::join_all(served.map(|ip| drain_address(host, ip)));
    let kept_requests = async {
        while Some(host.proxy.kept(false)).is_some_and(|load| !keeps && load.requests > load.event_streams) {
            tokio::time::sleep(DRAIN_POLL).await;
        }
    };
    let both = futures_util::future::join(drains, kept_requests);
    let _late = tokio::time::timeout(spec.policy.drain_timeout.0.min(DRAIN_MAX), both).await;
}
