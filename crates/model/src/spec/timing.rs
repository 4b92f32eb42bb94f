//! The `[timing]` section.

use super::duration::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Timings that replace those of the profile.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TimingOverrides {
    /// See [`Timing::heartbeat`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<HumanDuration>,
    /// See [`Timing::election_min`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub election_min: Option<HumanDuration>,
    /// See [`Timing::election_max`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub election_max: Option<HumanDuration>,
    /// See [`Timing::renew`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renew: Option<HumanDuration>,
    /// See [`Timing::lease`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<HumanDuration>,
    /// See [`Timing::slack`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slack: Option<HumanDuration>,
    /// See [`Timing::provider_call`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider_call: Option<HumanDuration>,
    /// See [`Timing::drift_ppm`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drift_ppm: Option<u32>,
}

impl TimingOverrides {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
