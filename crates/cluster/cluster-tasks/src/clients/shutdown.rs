//! Graceful shutdown of a node.

use super::ClientTraffic;
use crate::context::NodeContext;
use crate::leader::transfer_leadership::{transfer_leadership, wait_for_redis_handover};
use crate::peer::peers::PeerRpc;
use crate::runtime::NodeRuntime;
use futures_util::future::{join, join_all};
use std::sync::atomic::Ordering;
use std::time::Duration;
use twinsite_consensus::RaftStopReason;
use twinsite_controller::LeaseStopReason;
use twinsite_controller::report::report_interval;
use twinsite_floating_ip::ADMISSION_DELAY;
use twinsite_model::{ClusterSpec, State};

/// Grace period for requests in flight at shutdown.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The longest drain of the floating IPs, so that the service manager need not kill the node.
pub const SHUTDOWN_DRAIN_MAX: Duration = Duration::from_secs(10);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Why a node shuts down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownCause {
    Signal,
    /// A new process replaces the node, and this one keeps the connections.
    Reload,
    /// A vital part has failed. The node does not drain its addresses.
    Failure,
}

/// Returns the time in which reports tell the leader of a failed disk; `None` if the disk works.
fn last_reports_time<M: NodeRuntime, P: PeerRpc>(context: &NodeContext<M, P>) -> Option<Duration> {
    let status = context.raft.status().borrow().clone();
    if !matches!(status.stopped, Some(RaftStopReason::Disk(_))) {
        return None;
    }

    let timing = context.raft.timing();
    let needs_election = status.leader.is_none_or(|leader| leader == context.me);
    if needs_election {
        Some(2 * timing.election_max + report_interval(&timing))
    } else {
        Some(timing.round_trip_max())
    }
}

/// Shuts down in order: the leadership, the floating IPs, the connections, the primary Redis, and
/// the consensus. Awaiting `stop_reconciler` releases the addresses.
pub async fn shut_down<M: NodeRuntime, P: PeerRpc>(
    context: &NodeContext<M, P>,
    traffic: Option<&ClientTraffic>,
    cause: ShutdownCause,
    stop_reconciler: impl Future<Output = ()>,
) {
    tracing::info!(?cause, "ending");

    // The leader gives a draining node no further address.
    context.set_draining(true);
    let last_reports_sent_at = last_reports_time(context).map(|time| M::boot_now() + time);
    let keeps_connections = cause == ShutdownCause::Reload;
    // A lease task repeats its release to the leader until the address has another owner. This flag
    // shortens that wait, so that the successor can start.
    context
        .is_reloading
        .store(keeps_connections, Ordering::Relaxed);
    // Responses at the host's own addresses (not the floating IPs) now ask clients to reconnect. A
    // reload keeps those connections instead.
    if !keeps_connections && let Some(traffic) = traffic {
        traffic.connections.drain_own_addresses();
    }

    // The leadership goes first, so that a node that stays reassigns the released addresses.
    transfer_leadership(context.me, &context.raft, &context.controller_task).await;

    if cause != ShutdownCause::Failure
        && let Some(traffic) = traffic
    {
        if let Some(spec) = context.raft.state().spec.clone() {
            traffic.drain_all::<M>(&spec, keeps_connections).await;
        }
        if !keeps_connections {
            // The connections kept from earlier moves close now, while this node may still be the
            // owner that relays them.
            traffic.connections.close_kept().await;
        }
    }

    stop_reconciler.await;
    if let Some(traffic) = traffic {
        traffic
            .end::<M>(&context.raft.state(), keeps_connections)
            .await;
    }

    if let Some(sent_at) = last_reports_sent_at {
        M::sleep(sent_at.since(M::boot_now())).await;
    }

    // The consensus stops last, because the handover of the primary Redis goes through its log.
    let redis = context.redis.get().cloned().unwrap_or_default();
    wait_for_redis_handover(context.me, &context.raft, &redis).await;
    context.raft.shutdown().await;

    // After a reload, the relay continues without the node, and carries the kept connections.
    if keeps_connections
        && let Some(traffic) = traffic
        && let Ok(relay) = &traffic.relay
    {
        relay.retire();
    }
}

impl ClientTraffic {
    /// Lets the running requests finish under the lease, as a switchover does.
    async fn drain_all<M: NodeRuntime>(&self, spec: &ClusterSpec, keeps_connections: bool) {
        let served = self.connections.served();
        let drains = join_all(
            served
                .iter()
                .filter_map(|ip| spec.floating_ip(ip))
                .filter(|ip| ip.reach().needs_relay() || !keeps_connections)
                .map(|ip| self.drain::<M>(ip)),
        );
        let kept_requests = async {
            while !keeps_connections && self.connections.has_kept_requests() {
                M::sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        let timeout = spec.policy.drain_timeout.0.min(SHUTDOWN_DRAIN_MAX);
        let _late = M::timeout(timeout, join(drains, kept_requests)).await;
    }

    /// Keeps or closes what no lease covers. Traffic that a provider routes here still arrives, and
    /// was served until now.
    async fn end<M: NodeRuntime>(&self, state: &State, keeps_connections: bool) {
        self.connections.stop_accepting_routed(keeps_connections);
        if keeps_connections && !self.connections.served().is_empty() {
            M::sleep(ADMISSION_DELAY).await;
        }

        if keeps_connections {
            for name in state.spec.iter().flat_map(|spec| spec.names()) {
                self.connections.keep_in_place(&name.name);
            }
        }

        for ip in self.connections.served() {
            if keeps_connections {
                self.finish_handover::<M>(&ip, GRACE_PERIOD).await;
            }
            self.connections
                .close(&ip, LeaseStopReason::Planned, GRACE_PERIOD)
                .await;
        }

        if !keeps_connections {
            self.connections.close_kept().await;
        }
        self.connections.end(keeps_connections, GRACE_PERIOD).await;
    }
}
