//! Predicts the outage of an address: from the statistics of past moves if there are enough, and otherwise
//! from the timings.

use crate::evidence::view::View;
use std::time::Duration;
use twinsite_model::FailoverStats;
use twinsite_model::state::failover_stats::{DurationPercentiles, MoveTrigger};

/// A predicted duration and its basis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prediction {
    /// The estimated duration.
    pub about: Duration,
    /// Number of past moves whose median gave the estimate; 0 if it is based on the timings alone.
    pub moves: u32,
}

impl Prediction {
    /// Creates a prediction from the upper bound that the timings give if no failure occurs.
    pub(crate) const fn by_timings(about: Duration) -> Self {
        Self { about, moves: 0 }
    }

    fn measured(spread: DurationPercentiles, beside: Duration) -> Self {
        Self { about: spread.median + beside, moves: u32::try_from(spread.count).unwrap_or(u32::MAX) }
    }
}

/// Predicts the outage when the owner's process crashes and its guardian reports that.
pub(crate) fn after_crash(view: &View<'_>, failover_stats: &FailoverStats) -> Prediction {
    match failover_stats.handover(MoveTrigger::Released) {
        Some(handover) => Prediction::measured(handover, Duration::ZERO),
        None => Prediction::by_timings(4 * view.timing.heartbeat),
    }
}

/// Predicts the outage when the owner's host goes silent. It always includes the full wait for the lease,
/// regardless of past moves.
pub(crate) fn after_silence(view: &View<'_>, failover_stats: &FailoverStats) -> Prediction {
    match failover_stats.arrival() {
        Some(arrival) => Prediction::measured(arrival, view.timing.wait()),
        None => Prediction::by_timings(view.timing.wait() + 4 * view.timing.heartbeat),
    }
}

/// Predicts the outage of a planned move. `by_timings` is the upper bound from its plan.
pub(crate) fn planned(failover_stats: &FailoverStats, by_timings: Duration) -> Prediction {
    match failover_stats.handover(MoveTrigger::Planned) {
        Some(handover) => Prediction::measured(handover, Duration::ZERO),
        None => Prediction::by_timings(by_timings),
    }
}
