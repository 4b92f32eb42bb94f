//! Describes the faults of the managed Redis that the reports show.

use super::{NodeReport, RedisAccess, RedisAccessFailure, RedisMemory, RedisView};
use twinsite_model::{NodeId, State};

/// Describes the faults of a node's Redis server, the worst first, each with its remedy. Alarms and
/// the API show the texts, in which "it" is the server. A text stays the same while its fault
/// lasts, because another text would be another alarm. The result is empty for a server that does
/// not respond to its own node.
pub fn redis_impairments(state: &State, reports: &[&NodeReport], node: NodeId) -> Vec<String> {
    let own = reports.iter().find(|report| report.node == node);
    let (Some(spec), Some(server)) = (&state.spec, own.and_then(|report| report.redis.server))
    else {
        return Vec::new();
    };

    // No primary is usable during a switch of the primary.
    let is_primary = state
        .redis
        .usable()
        .is_some_and(|primary| primary.node == node);
    let disk = server.condition.disk_failing.map(|_| DISK_FAILS.to_owned());

    // All probes of a busy server fail, so they prove no fault of a host.
    let busy = server.is_busy().then(|| BUSY.to_owned());
    let hosts = reports
        .iter()
        .filter(|_| !server.is_busy())
        .filter_map(|report| {
            host_fault(
                spec.node(report.node)?.name.as_str(),
                &report.redis,
                node,
                is_primary,
            )
        });

    let (exhausted, low) = match server.condition.memory {
        RedisMemory::Sufficient => (None, None),
        RedisMemory::Low => (None, Some(MEMORY_LOW.to_owned())),
        RedisMemory::Exhausted => (Some(MEMORY_EXHAUSTED.to_owned()), None),
    };
    disk.into_iter()
        .chain(exhausted)
        .chain(busy)
        .chain(hosts)
        .chain(low)
        .collect()
}

pub(crate) const DISK_FAILS: &str = "it cannot write to its disk, or its append-only file is not \
     repaired yet; free space in its `dir`, and see `journalctl -u redis-server@twinsite`";
pub(crate) const BUSY: &str = "it is busy or hangs; look for slow commands with `SLOWLOG GET`";
const MEMORY_EXHAUSTED: &str = "it has reached `maxmemory` and rejects writes; raise \
     `maxmemory` on all servers, or delete keys";
const MEMORY_LOW: &str = "it is close to `maxmemory`, where it evicts keys or rejects writes; \
     raise `maxmemory` on all servers";

/// Describes why the meeting servers on a host cannot use a server. They connect through the host's
/// endpoint, which forwards only to the primary. Its faults thus count only if `is_primary`.
fn host_fault(host: &str, seen: &RedisView, node: NodeId, is_primary: bool) -> Option<String> {
    match seen.access.get(&node) {
        Some(RedisAccess::Failed { cause, .. }) => Some(access_fault(host, *cause)),
        _ if !is_primary => None,
        _ if seen.endpoint_silent => Some(format!(
            "the endpoint on {host} does not run; start `twinsite-redis-endpoint` there"
        )),
        _ if seen.endpoint_waits => Some(format!(
            "the endpoint on {host} cannot use it; see `journalctl -u twinsite-redis-endpoint` \
             there"
        )),
        _ => None,
    }
}

pub(crate) fn access_fault(host: &str, cause: RedisAccessFailure) -> String {
    match cause {
        RedisAccessFailure::Connection => {
            format!(
                "{host} does not reach it; check the network, the firewall and the server's `bind`"
            )
        }
        RedisAccessFailure::Login => format!(
            "{host} cannot log in to it; correct credentials/redis.password there, and restart \
             the node and the endpoint"
        ),
    }
}
