//! The `[proxy]` section.

use super::values::cidr::Cidr;
use super::values::duration::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Limits of the proxy on each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ProxySpec {
    /// Maximum size of a request or response head, in bytes.
    pub head_bytes_max: u32,
    /// Timeout for a complete request head, on a new connection or after a response.
    pub head_timeout: HumanDuration,
    /// How long an idle client connection is kept. With the default and a second entrance, a browser's idle HTTP/2
    /// connection ends after 1 s. Any other value applies to all connections.
    pub keep_alive_timeout: HumanDuration,
    /// Maximum number of concurrent client connections per node, including tunnels.
    pub connections_max: u32,
    /// Maximum size of a request body, in bytes; 0 for no limit.
    pub body_bytes_max: u64,
    /// Maximum number of idle connections per core and upstream. A burst may leave four times as many, for one second.
    pub idle_per_upstream_max: u32,
    /// Proxies in front of the nodes. Only these are trusted to report a client's address (`X-Forwarded-For`,
    /// read from the right), scheme, host and port.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<Cidr>,
    /// Load balancers in front of the nodes. Each of their connections must begin with a PROXY header,
    /// version 1 or 2, that identifies the client. Otherwise the connection is closed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol_from: Vec<Cidr>,
    /// Percentage of requests that may be retried when the first upstream did not accept them. The limit
    /// keeps retries from doubling the load in an outage. A few retries per second are always allowed.
    #[serde(skip_serializing_if = "is_retry_percent_default")]
    #[schemars(extend("default" = RETRY_PERCENT))]
    pub retry_percent: u32,
    /// Add `x-twinsite-node` and `x-twinsite-token` to the response if the request carries `x-twinsite-trace: 1`.
    pub trace_headers: bool,
}

/// See [`ProxySpec::retry_percent`].
const RETRY_PERCENT: u32 = 20;

#[allow(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
const fn is_retry_percent_default(percent: &u32) -> bool {
    *percent == RETRY_PERCENT
}

impl Default for ProxySpec {
    fn default() -> Self {
        Self {
            head_bytes_max: 64 * 1024,
            head_timeout: HumanDuration(Duration::from_secs(10)),
            keep_alive_timeout: HumanDuration(Duration::from_secs(75)),
            connections_max: 10_000,
            body_bytes_max: 0,
            idle_per_upstream_max: 64,
            trusted_proxies: Vec::new(),
            proxy_protocol_from: Vec::new(),
            retry_percent: RETRY_PERCENT,
            trace_headers: true,
        }
    }
}
