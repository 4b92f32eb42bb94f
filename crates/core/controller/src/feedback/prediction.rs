//! Predicts the outage of an address: from the statistics of past moves if there are enough, and
//! otherwise from the timings.

use crate::evidence::view::View;
use std::time::Duration;
use twinsite_model::FailoverStats;
use twinsite_model::spec::FloatingIpSpec;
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
    /// Creates a prediction that no measured move supports.
    pub(crate) const fn by_timings(about: Duration) -> Self {
        Self { about, moves: 0 }
    }

    fn measured(spread: DurationPercentiles, beside: Duration) -> Self {
        Self {
            about: spread.median + beside,
            moves: u32::try_from(spread.count).unwrap_or(u32::MAX),
        }
    }
}

/// Usual time of a commit: a round trip between two sites, and a write to disk.
const USUAL_COMMIT_TIME: Duration = Duration::from_millis(10);

/// Estimates the time from the fence until the target holds the address: four commits, and the call
/// of a provider.
pub(crate) fn usual_handover(view: &View<'_>, ip: &FloatingIpSpec) -> Duration {
    let provider = if ip.provider.needs_calls() {
        view.timing.provider_call
    } else {
        Duration::ZERO
    };
    4 * USUAL_COMMIT_TIME + provider
}

/// Predicts the outage of a move whose owner releases the address: after a crash, or as planned.
pub(crate) fn after_release(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    failover_stats: &FailoverStats,
    trigger: MoveTrigger,
) -> Prediction {
    match failover_stats.handover(trigger) {
        Some(handover) => Prediction::measured(handover, Duration::ZERO),
        None => Prediction::by_timings(usual_handover(view, ip)),
    }
}

/// Predicts the outage when the owner's host goes silent. It always includes the full wait for the
/// lease, regardless of past moves.
pub(crate) fn after_silence(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    failover_stats: &FailoverStats,
) -> Prediction {
    match failover_stats.arrival() {
        Some(arrival) => Prediction::measured(arrival, view.timing.wait()),
        None => Prediction::by_timings(view.timing.wait() + usual_handover(view, ip)),
    }
}
