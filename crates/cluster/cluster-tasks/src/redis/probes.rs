//! Probes every server of the managed Redis from this host. An endpoint connects only to the
//! primary, so only these probes show whether it could use a replica. They also sample the
//! primary's offset for the local replica.

use super::control::{RedisControl, RedisEndpointStatus};
use super::status::LocalRedisStatus;
use crate::runtime::NodeRuntime;
use crate::timing::timing;
use futures_util::future::join_all;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::Notify;
use twinsite_consensus::Consensus;
use twinsite_controller::report::RedisAccessFailure;
use twinsite_model::{NodeId, State};

/// Timeout of a probe, including the connection and the login.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Bounds of the pause between two probes.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Longest pause after a failed connection. A restarted server is unfit until a probe reaches it.
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Probes the servers until the future is dropped. A host without a server and an endpoint probes
/// none. Notifies `changed` when a server is reached again.
pub(super) async fn run<M: NodeRuntime>(
    me: NodeId,
    raft: &Consensus<M>,
    control: &impl RedisControl,
    status: &LocalRedisStatus,
    changed: &Notify,
) {
    loop {
        let state = raft.state();
        let mut servers = servers(&state);
        if control.endpoint() == RedisEndpointStatus::Absent
            && servers.iter().all(|(node, _)| *node != me)
        {
            servers.clear();
        }
        status.retain_access(|probed| servers.iter().any(|(node, _)| *node == probed));

        let primary = state
            .redis
            .primary
            .as_ref()
            .filter(|primary| primary.node != me);
        let probes = servers.into_iter().map(|(node, at)| async move {
            let sent = M::boot_now();
            let probed = M::timeout(PROBE_TIMEOUT, control.probe(at)).await;
            let probed = probed.unwrap_or(Err(RedisAccessFailure::Connection));
            if status.record_access(node, M::boot_now(), probed.err()) {
                changed.notify_one();
            }
            if let (Ok(seen), Some(primary)) = (probed, primary)
                && (node, seen.incarnation, seen.leads) == (primary.node, primary.incarnation, true)
            {
                status.record_primary(primary.token, seen.history, sent, seen.offset);
            }
            probed.err()
        });
        let failures = join_all(probes).await;

        let interval_max = if failures.contains(&Some(RedisAccessFailure::Connection)) {
            RETRY_INTERVAL_MAX
        } else {
            INTERVAL_MAX
        };
        M::sleep((timing(raft).lease / 3).clamp(INTERVAL_MIN, interval_max)).await;
    }
}

fn servers(state: &State) -> Vec<(NodeId, SocketAddr)> {
    let Some(spec) = &state.spec else {
        return Vec::new();
    };
    let servers = spec.redis.servers.iter();
    servers
        .filter_map(|server| Some((spec.node_named(&server.node)?.id, server.address)))
        .collect()
}
