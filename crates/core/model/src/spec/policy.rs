//! The `[policy]` section.

use super::values::duration::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Limits on the controller's automatic actions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PolicySpec {
    /// Log each automatic move as "would have ...", and do none. The cluster then also replaces no Redis primary
    /// and no writer of a TCP route, closes no entrance, restarts no instance, and keeps the site of `one_site`.
    pub observe_only: bool,
    /// Send all HTTP clients to the upstreams of one site, for an application that cannot run twice. The clients
    /// change sites together, when those upstreams fail the owner's probes or are drained.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub one_site: bool,
    /// Encrypt the traffic to upstreams and Redis servers on other hosts also if their addresses are private.
    /// With public addresses, the nodes always do that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub encrypt_private: bool,
    /// Minimum number of healthy upstreams at the target's site for a move.
    pub healthy_upstreams_min: u32,
    /// The breaker's limit. After this many automatic failovers within `failover_window`, an
    /// address stays with an owner that still serves clients on every port and route. An owner that
    /// is lost, or that runs but serves nobody, is still replaced. 0 makes all failovers manual.
    pub failovers_max: u32,
    /// The breaker's window.
    pub failover_window: HumanDuration,
    /// How long a switchover waits for requests in flight at the old owner.
    pub drain_timeout: HumanDuration,
    /// Default duration of a pause.
    pub pause_default: HumanDuration,
}

impl Default for PolicySpec {
    fn default() -> Self {
        Self {
            observe_only: false,
            one_site: false,
            encrypt_private: false,
            healthy_upstreams_min: 1,
            failovers_max: 2,
            failover_window: HumanDuration(Duration::from_hours(1)),
            drain_timeout: HumanDuration(Duration::from_secs(10)),
            pause_default: HumanDuration(Duration::from_hours(1)),
        }
    }
}
