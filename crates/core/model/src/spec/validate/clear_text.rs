//! Finds the traffic that would cross the internet unprotected, because no node can carry it.

use super::findings::{Finding, Findings, key};
use crate::spec::ClusterSpec;
use crate::transit::{is_exposed, is_public};
use std::net::SocketAddr;

const REDIS_PROBLEM: &str = "the Redis password and all data would cross the internet unencrypted";

/// A new cluster is refused for these findings. They are only warnings here, because a running cluster
/// may have them.
pub fn clear_text(spec: &ClusterSpec) -> Vec<Finding> {
    let mut findings = Findings::default();
    for (index, upstream) in spec.upstreams.iter().enumerate() {
        if !upstream.clear_text && is_exposed(spec, upstream) {
            findings.add(
                key("upstream", index, &upstream.name, "address"),
                "this public host has no serving node, so its traffic would cross the internet \
                 unprotected",
                "use `protocol = \"https\"` with a valid certificate, or accept that with \
                 `clear_text = true`",
            );
        }
    }

    for (key, url) in [
        ("redis.url", &spec.redis.url),
        ("sessions.url", &spec.sessions.url),
    ] {
        if url.as_deref().is_some_and(is_plain_and_public) {
            let remedy = "write `rediss://`, or use a private address";
            findings.add(key, REDIS_PROBLEM, remedy);
        }
    }

    let mut sentinels = spec.redis.sentinel.iter().flat_map(|it| &it.addresses);
    if sentinels.any(|address| is_public(address.ip())) {
        findings.add(
            "redis.sentinel.addresses",
            REDIS_PROBLEM,
            "use private addresses, or let the cluster manage Redis with [[redis.server]]",
        );
    }
    findings.0
}

fn is_plain_and_public(url: &str) -> bool {
    let place = url
        .strip_prefix("redis://")
        .and_then(|it| it.split('/').next());
    let address = place.and_then(|it| it.parse::<SocketAddr>().ok());
    address.is_some_and(|it| is_public(it.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use crate::spec::UpstreamProtocol;

    #[test]
    fn clear_text_is_accepted_for_one_upstream_at_a_time() {
        let mut spec = samples::spec();
        for (upstream, port) in spec.upstreams.iter_mut().zip([80, 81]) {
            upstream.address = format!("192.0.2.77:{port}");
            upstream.protocol = UpstreamProtocol::Http;
        }
        assert_eq!(clear_text(&spec).len(), 2);

        spec.upstreams[0].clear_text = true;
        let [finding] = &clear_text(&spec)[..] else {
            panic!("one upstream is left");
        };
        assert!(finding.key.contains(spec.upstreams[1].name.as_str()));
    }

    #[test]
    fn an_external_redis_needs_tls_or_a_private_address() {
        for (url, count) in [
            ("redis://192.0.2.77:6379/0", 1),
            ("rediss://192.0.2.77:6379/0", 0),
            ("redis://10.0.0.77:6379", 0),
        ] {
            let mut spec = samples::spec();
            spec.redis.url = Some(url.to_owned());
            assert_eq!(clear_text(&spec).len(), count, "{url}");
        }
    }
}
