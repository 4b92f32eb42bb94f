//! Checks whether this host can use the servers of the managed Redis.

use super::Findings;
use std::time::Duration;
use twinsite_host::config::HostConfig;
use twinsite_node::tasks::{redis_failure, redis_server};
use twinsite_sessions::{RedisAdmin, StoreDownReason};

/// Timeout for each server.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Logs in to the server of this host. With `network`, a host with an endpoint also logs in to the others.
pub(super) async fn check_redis(loaded: &HostConfig, network: bool) -> Findings {
    let mut found = Findings::default();
    let uses_all = network && loaded.node.redis.is_some();
    for spec in loaded.spec.redis.servers.iter().filter(|server| uses_all || server.node == loaded.me.name) {
        let Some(server) = redis_server(&loaded.node, spec.address) else { continue };
        let inspected = tokio::time::timeout(TIMEOUT, RedisAdmin::new(server, spec.address).inspect()).await;
        let Err(why) = inspected.unwrap_or(Err(StoreDownReason::ResponseTimeout)) else { continue };
        // A server that is down may simply not be started yet.
        let is_misconfigured = matches!(why, StoreDownReason::Authentication | StoreDownReason::Protocol);
        let list = if is_misconfigured { &mut found.problems } else { &mut found.warnings };
        list.push(format!("the Redis beside {} ({}): {}", spec.node, spec.address, redis_failure(why)));
    }
    found
}
