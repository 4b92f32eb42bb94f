//! A violation of the liveness rule.

use std::time::{Duration, Instant};
use twinsite_model::NodeName;

/// A period in which no client was served although a node could have served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LivenessViolation {
    /// Start of the period: the last response, or the time from which all required parts were
    /// healthy.
    pub since: Instant,
    /// Length of the period.
    pub lasted: Duration,
    /// The allowed length.
    pub allowed: Duration,
    /// The healthy nodes.
    pub quorum: Vec<NodeName>,
    /// A healthy node that could have served the address.
    pub candidate: NodeName,
}

impl LivenessViolation {
    /// Returns the time beyond the allowed length.
    pub fn excess(&self) -> Duration {
        self.lasted.saturating_sub(self.allowed)
    }
}
