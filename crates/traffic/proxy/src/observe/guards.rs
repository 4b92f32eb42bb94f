//! Counts and logs each connection or request that the proxy itself ends or refuses.

use crate::accept::admission::LogThrottle;
use std::net::IpAddr;
use std::sync::LazyLock;

/// A limit or timeout that has acted. `docs/reference/limits.md` has a row for each name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guard {
    NodeFull,
    Evicted,
    HeadTimeout,
    KeepAliveTimeout,
    HeadTooLarge,
    Malformed,
    Http2Flood,
    TooCostly,
    DotSegment,
    PasswordQueue,
    NewRooms,
    BodyTooLarge,
    SlowUpload,
    UpstreamFull,
    ResponseTimeout,
    BadResponse,
    SilentUpstream,
    StalledClient,
    IdleTunnel,
}

/// Each guard with its name, in the order of the declaration.
const NAMES: [(Guard, &str); 19] = [
    (Guard::NodeFull, "node_full"),
    (Guard::Evicted, "evicted"),
    (Guard::HeadTimeout, "head_timeout"),
    (Guard::KeepAliveTimeout, "keep_alive_timeout"),
    (Guard::HeadTooLarge, "head_too_large"),
    (Guard::Malformed, "malformed"),
    (Guard::Http2Flood, "http2_flood"),
    (Guard::TooCostly, "too_costly"),
    (Guard::DotSegment, "dot_segment"),
    (Guard::PasswordQueue, "password_queue"),
    (Guard::NewRooms, "new_rooms"),
    (Guard::BodyTooLarge, "body_too_large"),
    (Guard::SlowUpload, "slow_upload"),
    (Guard::UpstreamFull, "upstream_full"),
    (Guard::ResponseTimeout, "response_timeout"),
    (Guard::BadResponse, "bad_response"),
    (Guard::SilentUpstream, "silent_upstream"),
    (Guard::StalledClient, "stalled_client"),
    (Guard::IdleTunnel, "idle_tunnel"),
];

static LOGS: LazyLock<[LogThrottle; NAMES.len()]> =
    LazyLock::new(|| NAMES.map(|_| LogThrottle::new()));

fn counter(name: &'static str) -> metrics::Counter {
    metrics::counter!("twinsite_proxy_guards_total", "guard" => name)
}

/// Starts the counters at zero, because Prometheus sees no increase in a series that has just
/// appeared.
pub(crate) fn register() {
    for (_, name) in NAMES {
        counter(name).increment(0);
    }
}

impl Guard {
    /// Records one ending. `client` is absent where the caller has no address.
    #[cold]
    pub(crate) fn record(self, client: Option<IpAddr>) {
        let (_, name) = NAMES[self as usize];
        counter(name).increment(1);

        // Most connections end by the keep-alive timeout, and lose nothing.
        if self != Self::KeepAliveTimeout && LOGS[self as usize].should_log() {
            let client = client.map(|ip| tracing::field::display(ip.to_canonical()));
            tracing::info!(
                guard = name,
                client,
                "the proxy ended a connection or a request; see docs/reference/limits.md#guards"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_guard_has_its_own_name_and_a_row_in_the_manual() {
        let manual = include_str!("../../../../../docs/reference/limits.md");
        for (position, (guard, name)) in NAMES.into_iter().enumerate() {
            assert_eq!(guard as usize, position, "{name}");
            assert!(manual.contains(&format!("\n| `{name}` |")), "{name}");
        }
    }
}
