//! Findings about health checks, limits, sessions, policies and timings.

use super::*;

#[test]
fn health_and_proxy() {
    found("health.path", "begins with", |s| {
        s.health.path = "health".to_owned();
    });
    found("health.path", "percent-encoded", |s| {
        s.health.path = "/up?a b".to_owned();
    });
    found("health.host", "not a host name", |s| {
        s.health.host = Some("a\r\nb: c".to_owned());
    });
    found("health.status", "600", |s| s.health.status = vec![200, 600]);

    found("health.probe", "sends no request", |s| {
        s.health.probe = crate::spec::ProbeKind::Tcp;
        s.health.status = vec![200];
    });
    found("health.path", "one path", |s| {
        s.health.path = "/health*".to_owned();
    });
    found("health.interval", "out of bounds", |s| {
        s.health.interval = ms(1);
    });
    found("health.timeout", "out of bounds", |s| {
        s.health.timeout = ms(1);
    });

    found("health.rise", "0 is out of bounds", |s| s.health.rise = 0);
    found("health.fall", "101 is out of bounds", |s| {
        s.health.fall = 101;
    });
    found("proxy.head_bytes_max", "out of bounds", |s| {
        s.proxy.head_bytes_max = 10;
    });
    found("proxy.head_timeout", "out of bounds", |s| {
        s.proxy.head_timeout = ms(1);
    });

    found("proxy.keep_alive_timeout", "out of bounds", |s| {
        s.proxy.keep_alive_timeout = ms(1);
    });
    found("proxy.connections_max", "out of bounds", |s| {
        s.proxy.connections_max = 0;
    });
    found("proxy.idle_per_upstream_max", "out of bounds", |s| {
        s.proxy.idle_per_upstream_max = 10_001;
    });
    found("proxy.trusted_proxies", "at most 256", |s| {
        s.proxy.trusted_proxies = vec!["10.0.0.0/8".parse().unwrap(); 257];
    });
}

#[test]
fn sessions() {
    found("sessions.url", "missing", |s| {
        s.sessions.store = SessionStoreKind::Redis;
    });
    found("sessions.url", "embedded", |s| {
        s.sessions.url = Some("redis://r:6379/0".to_owned());
    });

    let with = |url: &str| {
        findings(|s| {
            s.sessions.store = SessionStoreKind::Redis;
            s.sessions.url = Some(url.to_owned());
        })
    };

    for bad in [
        "redis:6379",
        "http://r:6379",
        "redis://r",
        "redis://r:6379/x",
        "redis://r:6379?x=1",
        "redis://",
    ] {
        assert_eq!(with(bad).len(), 1, "{bad}: {:?}", with(bad));
    }

    let secret = with("redis://anna:hunter2@r:6379/0");
    assert!(secret[0].problem.contains("password"), "{secret:?}");
    assert!(!secret[0].to_string().contains("hunter2"), "{secret:?}");

    for good in [
        "redis://10.3.0.9:6379/0",
        "rediss://redis.example.org:6379",
        "redis://[::1]:6379/15",
    ] {
        assert_eq!(with(good), [], "{good}");
    }

    found("sessions.room_ttl", "out of bounds", |s| {
        s.sessions.room_ttl = ms(1);
    });
    found("sessions.placement_timeout", "out of bounds", |s| {
        s.sessions.placement_timeout = ms(0);
    });
}

#[test]
fn policy() {
    found(
        "policy.healthy_upstreams_min",
        "no site has 3 upstreams",
        |s| s.policy.healthy_upstreams_min = 3,
    );

    found("policy.failovers_max", "out of bounds", |s| {
        s.policy.failovers_max = 10_001;
    });
    found("policy.failover_window", "out of bounds", |s| {
        s.policy.failover_window = ms(1);
    });
    found("policy.drain_timeout", "out of bounds", |s| {
        s.policy.drain_timeout = ms(3_600_001);
    });
    found("policy.pause_default", "out of bounds", |s| {
        s.policy.pause_default = ms(1);
    });
}

#[test]
fn timing() {
    found(
        "timing",
        "`2*election_max + renew + slack < lease` does not hold: 285ms is not below 250ms",
        |s| {
            s.timing.lease = Some(ms(250));
        },
    );

    found("timing", "`9/4*heartbeat < election_max`", |s| {
        s.timing.heartbeat = Some(ms(54));
    });
    found("timing", "`election_min < election_max`", |s| {
        s.timing.election_min = Some(ms(120));
    });
    found("timing", "`5ms < slack`", |s| s.timing.slack = Some(ms(5)));
    found("timing", "`4ms < heartbeat`", |s| {
        s.timing.heartbeat = Some(ms(4));
    });

    found("timing.lease", "out of bounds", |s| {
        s.timing.lease = Some(HumanDuration(Duration::MAX));
    });
    found("timing.election_max", "out of bounds", |s| {
        s.timing.election_max = Some(HumanDuration(Duration::MAX));
    });
    found("timing.drift_ppm", "out of bounds", |s| {
        s.timing.drift_ppm = Some(100_001);
    });
}
