//! Health checks, sessions, policy and proxy limits.

use super::findings::{DAY, Findings, HOUR, MINUTE, MS, SECOND, key};
use super::syntax::host_and_port;
use crate::spec::{
    ClusterSpec, DrillsSpec, HealthSpec, PolicySpec, ProbeOverrides, ProxySpec, SessionStoreKind,
    SessionsSpec, unix_socket,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of blocked windows for drills.
const WINDOWS_MAX: usize = 64;

/// Maximum number of trusted prefixes, because each request of a trusted proxy is compared with all
/// of them.
const TRUSTED_MAX: usize = 256;

/// Number of automatic failovers that the cluster's replicated state retains. A breaker with a
/// higher limit never opens.
const BREAKER_MAX: u32 = 64;

pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    check_health(&spec.health, findings);
    check_sessions(&spec.sessions, findings);
    check_policy(spec, &spec.policy, findings);
    check_proxy(&spec.proxy, findings);
    check_drills(&spec.drills, findings);
    if spec.policy.one_site {
        check_one_site(spec, findings);
    }
}

/// Rejects the settings that would send clients to two sites in spite of `one_site`.
fn check_one_site(spec: &ClusterSpec, findings: &mut Findings) {
    for (index, route) in spec.routes.iter().enumerate() {
        if route.all_sites {
            findings.add(
                key("route", index, &route.name, "all_sites"),
                "it contradicts `policy.one_site`",
                "remove one of the two",
            );
        }
    }

    for (index, upstream) in spec.upstreams.iter().enumerate() {
        if !upstream.is_tcp() && unix_socket(&upstream.address).is_some() {
            findings.add(
                key("upstream", index, &upstream.name, "address"),
                "each node opens a Unix socket on its own host, which contradicts `policy.one_site`",
                "write HOST:PORT, or remove `one_site` if the application can run at both sites",
            );
        }
    }
}

fn check_drills(drills: &DrillsSpec, findings: &mut Findings) {
    let count = drills.blocked.len();
    if count > WINDOWS_MAX {
        let problem = format!("there are {count}, at most {WINDOWS_MAX} are allowed");
        findings.add("drills.blocked", problem, "use fewer and longer windows");
    }

    for (number, window) in drills
        .blocked
        .iter()
        .enumerate()
        .filter(|(_, window)| window.from == window.to)
    {
        findings.add(
            format!("drills.blocked[{}]", number + 1),
            format!("it begins and ends at {}", window.from),
            "write from = \"00:00\", to = \"24:00\" for whole days",
        );
    }
}

fn check_health(health: &HealthSpec, findings: &mut Findings) {
    let written = ProbeOverrides {
        probe: Some(health.probe),
        path: Some(health.path.clone()).filter(|path| *path != HealthSpec::default().path),
        host: health.host.clone(),
        port: health.port,
        protocol: None,
        contains: None,
        status: health.status.clone(),
        interval: Some(health.interval),
        timeout: Some(health.timeout),
        rise: Some(health.rise),
        fall: Some(health.fall),
    };
    super::probes::check("health", health.probe, &written, findings);

    findings.number("health.eject_after", health.eject_after.into(), 0..=10_000);
    findings.duration("health.eject_for", health.eject_for, 100 * MS..=HOUR);
    findings.duration(
        "health.slow_start",
        health.slow_start,
        Duration::ZERO..=HOUR,
    );
}

fn check_sessions(sessions: &SessionsSpec, findings: &mut Findings) {
    match (sessions.store, &sessions.url) {
        (SessionStoreKind::Redis, None) => {
            findings.add(
                "sessions.url",
                "it is missing",
                "write `url = \"redis://HOST:PORT/DB\"`",
            );
        }
        (SessionStoreKind::Redis, Some(url)) => {
            check_redis_url("sessions.url", url, findings);
        }
        (SessionStoreKind::Embedded, Some(_)) => findings.add(
            "sessions.url",
            "`store` is \"embedded\", which has no address",
            "remove it, or write `store = \"redis\"`",
        ),
        (SessionStoreKind::Embedded, None) => {}
    }

    findings.duration("sessions.room_ttl", sessions.room_ttl, SECOND..=30 * DAY);
    findings.duration(
        "sessions.placement_timeout",
        sessions.placement_timeout,
        MS..=5 * SECOND,
    );
}

pub(super) fn check_redis_url(key: &str, url: &str, findings: &mut Findings) {
    if let Err(problem) = redis_url(url) {
        // The address itself may hold a password, so it is not repeated here.
        findings.add(
            key,
            problem,
            "write `redis://HOST:PORT/DB` or `rediss://HOST:PORT/DB`; user and password go into \
             files that node.toml names",
        );
    }
}

fn redis_url(url: &str) -> Result<(), &'static str> {
    let rest = url
        .strip_prefix("redis://")
        .or_else(|| url.strip_prefix("rediss://"))
        .ok_or("it begins with neither `redis://` nor `rediss://`")?;
    if rest.contains('@') {
        return Err("it contains a user or a password");
    }
    if rest.contains(['?', '#']) {
        return Err("it has a query or a fragment");
    }

    let (place, database) = rest.split_once('/').unwrap_or((rest, ""));
    host_and_port(place)?;
    let number = database.is_empty() || database.parse::<u16>().is_ok();
    if number {
        Ok(())
    } else {
        Err("the database is not a number")
    }
}

/// Checks the ranges of `[policy]`, and that some site has enough upstreams to take over.
fn check_policy(spec: &ClusterSpec, policy: &PolicySpec, findings: &mut Findings) {
    let mut upstreams_per_site: BTreeMap<_, u64> = BTreeMap::new();
    for upstream in spec.http_upstreams() {
        *upstreams_per_site.entry(&upstream.site).or_default() += 1;
    }

    let most = upstreams_per_site.values().max().copied().unwrap_or(0);

    // Only HTTP upstreams count for a site's health, and a cluster without any is exempt.
    if most > 0 && u64::from(policy.healthy_upstreams_min) > most {
        findings.add(
            "policy.healthy_upstreams_min",
            format!(
                "no site has {} upstreams, so none could ever take over",
                policy.healthy_upstreams_min
            ),
            format!("write at most {most}"),
        );
    }

    // 0 makes all failovers manual. A value above `BREAKER_MAX` is valid, but `warn` reports it.
    findings.number(
        "policy.failovers_max",
        policy.failovers_max.into(),
        0..=10_000,
    );
    findings.duration(
        "policy.failover_window",
        policy.failover_window,
        SECOND..=30 * DAY,
    );

    findings.duration(
        "policy.drain_timeout",
        policy.drain_timeout,
        Duration::ZERO..=HOUR,
    );
    findings.duration(
        "policy.pause_default",
        policy.pause_default,
        SECOND..=7 * DAY,
    );
}

/// Checks that the limits and timeouts of `[proxy]`, and the lengths of its lists of network
/// prefixes, are within their ranges.
fn check_proxy(proxy: &ProxySpec, findings: &mut Findings) {
    findings.number(
        "proxy.head_bytes_max",
        proxy.head_bytes_max.into(),
        1_024..=1 << 20,
    );
    findings.duration(
        "proxy.head_timeout",
        proxy.head_timeout,
        100 * MS..=10 * MINUTE,
    );
    findings.duration(
        "proxy.keep_alive_timeout",
        proxy.keep_alive_timeout,
        SECOND..=DAY,
    );
    findings.number(
        "proxy.connections_max",
        proxy.connections_max.into(),
        1..=10_000_000,
    );

    for (key, prefixes) in [
        ("proxy.trusted_proxies", &proxy.trusted_proxies),
        ("proxy.proxy_protocol_from", &proxy.proxy_protocol_from),
    ] {
        if prefixes.len() > TRUSTED_MAX {
            let problem = format!(
                "there are {}, at most {TRUSTED_MAX} are allowed",
                prefixes.len()
            );
            findings.add(key, problem, "use fewer and shorter prefixes");
        }
    }

    // The limit keeps retries from doubling the load.
    findings.number("proxy.retry_percent", proxy.retry_percent.into(), 0..=100);
    findings.number(
        "proxy.idle_per_upstream_max",
        proxy.idle_per_upstream_max.into(),
        0..=10_000,
    );
}

/// Warns of valid settings that disable a protection: automatic failover, its limit, or the check
/// of client addresses.
pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    if spec.policy.observe_only {
        findings.add(
            "policy.observe_only",
            "automatic failover is disabled",
            "write `false` when you trust the cluster's decisions",
        );
    }

    if let Some(everybody) = spec
        .proxy
        .trusted_proxies
        .iter()
        .find(|prefix| prefix.is_everything())
    {
        findings.add(
            "proxy.trusted_proxies",
            format!("`{everybody}` trusts all clients: each client can forge its address"),
            "write the addresses of the proxies in front of these nodes only",
        );
    }

    if let Some(everybody) = spec
        .proxy
        .proxy_protocol_from
        .iter()
        .find(|prefix| prefix.is_everything())
    {
        findings.add(
            "proxy.proxy_protocol_from",
            format!(
                "`{everybody}` treats all clients as load balancers: each client can forge its \
                 address"
            ),
            "write the addresses of the load balancers in front of these nodes only",
        );
    }

    if spec.policy.failovers_max > BREAKER_MAX {
        findings.add(
            "policy.failovers_max",
            format!("only {BREAKER_MAX} failovers are remembered: the breaker never opens"),
            format!("write at most {BREAKER_MAX}"),
        );
    }
}
