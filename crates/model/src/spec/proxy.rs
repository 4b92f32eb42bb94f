//! The `[proxy]` section.

use super::cidr::Cidr;
use super::duration::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The bounds of the proxy on each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ProxySpec {
    /// The longest request or response head, in bytes.
    pub head_bytes_max: u32,
    /// The longest wait for a complete request head on a new connection or after a response.
    pub head_timeout: HumanDuration,
    /// How long an idle client connection is kept.
    pub keep_alive_timeout: HumanDuration,
    /// Client connections that a node accepts at once, tunnels included.
    pub connections_max: u32,
    /// The largest request body, in bytes; 0 for no limit.
    pub body_bytes_max: u64,
    /// Idle connections that each core keeps to each upstream.
    pub idle_per_upstream_max: u32,
    /// Proxies in front of the nodes: what they say of a client's address (`X-Forwarded-For`, from the right), scheme, host
    /// and port counts; nobody else's word does.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<Cidr>,
    /// Load balancers in front of the nodes: each of their connections begins with a PROXY header, version 1 or 2, that says
    /// whose it is, and is closed if it does not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol_from: Vec<Cidr>,
    /// How many of a hundred requests may be tried a second time where the first upstream did not take them: when everything
    /// is down, retries would double the load. A few in each second always may.
    #[serde(skip_serializing_if = "is_retry_percent_default")]
    pub retry_percent: u32,
    /// Answer `x-twinsite-node` and `x-twinsite-token` to requests that carry `x-twinsite-trace: 1`.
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
