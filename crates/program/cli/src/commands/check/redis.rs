//! Checks whether this host can use the servers of the managed Redis.

use super::findings::Findings;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_connector::source;
use twinsite_model::spec::RedisServerSpec;
use twinsite_model::transit::TransitPlan;
use twinsite_node::tasks::{redis_failure, redis_server};
use twinsite_node_config::config::HostConfig;
use twinsite_rooms::{RedisAdmin, StoreDownReason, version_warning};

/// Timeout for each server.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Logs in to the server of this host. With `network`, a host with an endpoint also logs in to the
/// others, unless only its node may reach them, by transit.
pub(super) async fn check_redis(loaded: &HostConfig, network: bool) -> Findings {
    let mut found = Findings::default();
    let uses_all = network && loaded.node.redis.is_some();

    let plan = TransitPlan::of_redis(&loaded.spec, loaded.me.id);
    let is_checked = |server: &&RedisServerSpec| {
        let is_direct = plan.transit_to(&server.address.to_string()).is_none();
        server.node == loaded.me.name || (uses_all && is_direct)
    };

    // Behind NAT, this host's server is reached at loopback.
    source::set_peers(loaded.me.peer.ip(), BTreeSet::new());

    let mut versions = Vec::new();
    for spec in loaded.spec.redis.servers.iter().filter(is_checked) {
        let Some(server) = redis_server(&loaded.node, spec.address) else {
            continue;
        };

        let inspected =
            tokio::time::timeout(TIMEOUT, RedisAdmin::new(server, spec.address).test_write()).await;
        let place = format!("the Redis beside {} ({})", spec.node, spec.address);
        let why = match inspected.unwrap_or(Err(StoreDownReason::ResponseTimeout)) {
            Ok(seen) => {
                if seen.disk_fails {
                    found.warnings.push(format!(
                        "{place} cannot write to its disk; free space in its `dir`"
                    ));
                }

                if seen.out_of_memory {
                    found
                        .warnings
                        .push(format!("{place} rejects writes; raise its `maxmemory`"));
                }
                versions.push((spec.node.as_str(), seen.version));
                continue;
            }
            Err(why) => why,
        };

        // A server that is down may simply not be started yet.
        let is_misconfigured = matches!(
            why,
            StoreDownReason::Authentication | StoreDownReason::Protocol
        );
        let list = if is_misconfigured {
            &mut found.problems
        } else {
            &mut found.warnings
        };
        list.push(format!("{place}: {}", redis_failure(why)));
    }

    found.warnings.extend(version_warning(
        versions
            .iter()
            .map(|(node, version)| (*node, version.as_str())),
    ));
    found
}
