//! The `[policy]` section.

use super::duration::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// What the controller may do by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PolicySpec {
    /// Log every decision as "would have ..." and act on none.
    pub observe_only: bool,
    /// A move needs at least so many healthy upstreams at the target's site.
    pub healthy_upstreams_min: u32,
    /// The breaker: after so many automatic failovers in a window an address leaves no living owner by itself. An owner that is gone
    /// is always replaced, unless this is 0: then every failover is left to people.
    pub failovers_max: u32,
    /// The breaker's window.
    pub failover_window: HumanDuration,
    /// How long a switchover waits for requests in flight at the old owner.
    pub drain_timeout: HumanDuration,
    /// How long a pause lasts if nobody says otherwise.
    pub pause_default: HumanDuration,
}

impl Default for PolicySpec {
    fn default() -> Self {
        Self {
            observe_only: false,
            healthy_upstreams_min: 1,
            failovers_max: 2,
            failover_window: HumanDuration(Duration::from_hours(1)),
            drain_timeout: HumanDuration(Duration::from_secs(10)),
            pause_default: HumanDuration(Duration::from_hours(1)),
        }
    }
}
