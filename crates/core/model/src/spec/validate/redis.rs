//! Validates `[redis]`: the Redis in which the meeting servers behind the proxy keep their logins.

use super::findings::{Findings, MINUTE, SECOND, unique};
use super::policies;
use crate::spec::{ClusterSpec, RedisServerSpec};
use std::collections::BTreeSet;

/// Maximum number of managed servers: one primary and its replicas.
const SERVERS_MAX: usize = 5;
/// Maximum number of Sentinels.
const SENTINELS_MAX: usize = 9;

/// Checks that `[redis]` names at most one source: a URL, Sentinels, or managed servers.
pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    let redis = &spec.redis;
    if let Some(url) = &redis.url {
        policies::check_redis_url("redis.url", url, findings);
        if !redis.servers.is_empty() {
            findings.add(
                "redis.url",
                "[[redis.server]] is configured too",
                "remove it to use managed servers, or remove every [[redis.server]] to use an \
                 external one",
            );
        }
    }

    if let Some(sentinel) = &redis.sentinel {
        if redis.url.is_some() || !redis.servers.is_empty() {
            let problem = "another source of Redis is configured too";
            findings.add(
                "redis.sentinel",
                problem,
                "keep one of url, [redis.sentinel] and [[redis.server]]",
            );
        }

        if sentinel.name.is_empty() || sentinel.name.contains(char::is_whitespace) {
            let problem = format!("`{}` is not a valid name", sentinel.name);
            findings.add(
                "redis.sentinel.name",
                problem,
                "write the NAME from `sentinel monitor NAME ...`",
            );
        }

        if !(1..=SENTINELS_MAX).contains(&sentinel.addresses.len()) {
            let problem = format!("there are {}", sentinel.addresses.len());
            findings.add(
                "redis.sentinel.addresses",
                problem,
                "write 1 to 9, as in [\"10.3.0.9:26379\"]",
            );
        }
    }

    if let Some(serve_stale) = redis.serve_stale {
        findings.duration("redis.serve_stale", serve_stale, MINUTE..=24 * 60 * MINUTE);
    }
    findings.duration("redis.timeout", redis.timeout, SECOND / 2..=MINUTE);
    if redis.servers.len() > SERVERS_MAX {
        let problem = format!(
            "there are {}, at most {SERVERS_MAX} are allowed",
            redis.servers.len()
        );
        findings.add("redis.server", problem, "one at each site is enough");
    }

    // The cluster identifies a managed server by its node.
    let servers = || redis.servers.iter().enumerate();
    unique(
        servers().map(|(index, server)| (&server.node, key(index, server, "node"))),
        "give each node at most one server",
        findings,
    );

    for (index, server) in servers() {
        let node = spec.node_named(&server.node);
        if node.is_none_or(|node| !node.kind.serves()) {
            findings.add(
                key(index, server, "node"),
                format!("there is no node `{}` that serves traffic", server.node),
                "write the name of the [[node]] on the server's host",
            );
        }

        if server.address.ip().is_unspecified() || server.address.port() == 0 {
            findings.add(
                key(index, server, "address"),
                format!("other hosts cannot connect to `{}`", server.address),
                "write the address and port at which the other hosts reach it",
            );
        }
    }
}

pub(super) fn key(index: usize, server: &RedisServerSpec, field: &str) -> String {
    format!("redis.server[{}] ({}).{field}", index + 1, server.node)
}

pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    if let Some(count @ 1..=2) = spec
        .redis
        .sentinel
        .as_ref()
        .map(|sentinel| sentinel.addresses.len())
    {
        findings.add(
            "redis.sentinel.addresses",
            format!(
                "with {count} of them, the Sentinels have no majority after the loss of one, so \
                 Redis does not fail over"
            ),
            "run three at three places, or let the cluster manage Redis with [[redis.server]]",
        );
    }

    let servers = &spec.redis.servers;
    let sites: BTreeSet<_> = servers
        .iter()
        .filter_map(|server| Some(&spec.node_named(&server.node)?.site))
        .collect();
    if !servers.is_empty() && sites.len() < 2 {
        findings.add(
            "redis.server",
            "all servers are at one site, and fail with it",
            "also run one on the host of a node at the other site",
        );
    }
}
