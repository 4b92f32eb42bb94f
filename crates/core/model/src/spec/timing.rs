//! The `[timing]` section.

use super::values::duration::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Timings that replace those of the profile.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TimingOverrides {
    /// Interval between the Raft leader's heartbeats.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<HumanDuration>,
    /// Lower bound of the random part of the election timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub election_min: Option<HumanDuration>,
    /// Upper bound of the random part of the election timeout. A voter also rejects other candidates for this
    /// long after contact with a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub election_max: Option<HumanDuration>,
    /// Interval at which the owner of a floating IP renews its lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renew: Option<HumanDuration>,
    /// Duration of a lease, counted from when the owner sent its renewal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<HumanDuration>,
    /// Allowance for kernel ticks, the guardian's wake-up and a kill.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slack: Option<HumanDuration>,
    /// Timeout of one provider call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider_call: Option<HumanDuration>,
    /// Maximum rate error of any clock in the cluster, in parts per million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drift_ppm: Option<u32>,
}

impl TimingOverrides {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
