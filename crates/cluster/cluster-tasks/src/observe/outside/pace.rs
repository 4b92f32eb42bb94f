//! The timing of the probes from outside.

use std::time::Duration;
use twinsite_model::ClusterSpec;

/// When an address falls silent or moves, probes run this many times faster.
const SILENCE_FACTOR: u32 = 4;
/// Time for each address in a round of probes. Many addresses thus lengthen the round, and do not
/// raise the load.
const TIME_PER_ADDRESS: Duration = Duration::from_millis(20);
/// Least average time between the probes of two responding addresses. It delays the last step of
/// 100 moves by about a second at most.
const GAP: Duration = Duration::from_millis(10);

/// Number of addresses from which the probes of responding ones start in batches. The probes of a
/// batch share the wake-ups of both hosts.
const BATCHED_ADDRESSES_MIN: usize = 10;
/// Least number of batches in an interval.
const BATCHES_PER_INTERVAL: u32 = 8;
/// Longest time between two batches. It limits a batch to ten probes.
const BATCH_PERIOD_MAX: Duration = Duration::from_millis(100);

/// The timing of the probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProbePace {
    /// Interval while the address responds.
    pub(super) interval: Duration,
    /// Interval while it is silent.
    pub(super) silent_interval: Duration,
    /// Delay of the first probe after a change of the owner. The other responding addresses pause
    /// for the same time.
    pub(super) move_delay: Duration,
    /// [`GAP`], or zero if the probes are not spread.
    pub(super) gap: Duration,
    /// Time between two batches of probes, or zero if each probe starts alone.
    pub(super) batch_period: Duration,
    pub(super) timeout: Duration,
}

impl ProbePace {
    pub(super) fn of(spec: &ClusterSpec) -> Self {
        let pace = Self::of_unit(spec.timing().detection_unit());
        // Only a regular probe notices that a provider has completed a route, so routed addresses
        // keep the full pace.
        let has_routed = spec.service_ips().any(|ip| ip.reach().needs_calls());
        if has_routed {
            pace
        } else {
            pace.shared_by(spec.service_ips().count())
        }
    }

    /// Returns the timing for a detection unit.
    fn of_unit(unit: Duration) -> Self {
        let interval = (unit / 4).clamp(Duration::from_millis(50), Duration::from_secs(1));
        let timeout = (unit / 2).clamp(Duration::from_millis(150), Duration::from_secs(1));
        let move_delay = Duration::ZERO;
        let gap = Duration::ZERO;
        Self {
            interval,
            silent_interval: interval / SILENCE_FACTOR,
            move_delay,
            gap,
            batch_period: Duration::ZERO,
            timeout,
        }
    }

    /// Limits the rate of the probes of this many responding addresses. Silent ones keep their
    /// pace, so that a brief silence is corrected before it causes a move.
    fn shared_by(self, addresses: usize) -> Self {
        let round = TIME_PER_ADDRESS.saturating_mul(u32::try_from(addresses).unwrap_or(u32::MAX));
        // The addresses move together, and the new owner first has to take them all.
        let move_delay = (round.saturating_sub(TIME_PER_ADDRESS) / 4).min(self.interval);
        let gap = if addresses > 1 { GAP } else { Duration::ZERO };

        let interval = self.interval.max(round);
        let batch_period = if addresses >= BATCHED_ADDRESSES_MIN {
            (interval / BATCHES_PER_INTERVAL).min(BATCH_PERIOD_MAX)
        } else {
            Duration::ZERO
        };
        Self {
            interval,
            move_delay,
            gap,
            batch_period,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_addresses_lengthen_only_the_interval_of_responding_ones() {
        let pace = ProbePace::of_unit(Duration::from_secs(3));
        assert_eq!(pace.shared_by(1), pace);
        assert_eq!(pace.shared_by(37).interval, pace.interval);

        let interval = Duration::from_secs(2);
        let move_delay = Duration::from_millis(495);
        assert_eq!(
            pace.shared_by(100),
            ProbePace {
                interval,
                move_delay,
                gap: GAP,
                batch_period: BATCH_PERIOD_MAX,
                ..pace
            }
        );
    }
}
