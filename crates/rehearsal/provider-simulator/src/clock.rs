//! The provider's clock, which may run faster than real time.
//!
//! Tasks and key lifetimes use this clock. Rate limits, login blocks and the time of day are in
//! real time, because the clients' clocks are real.

use std::time::{Duration, SystemTime};
use tokio::time::Instant;
use twinsite_provider_faults::time_scale::TimeScale;

/// Upper bound of every duration: a century.
const LONGEST: Duration = Duration::from_hours(24 * 36_525);

/// Time since the simulator started, on the scaled clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScaledInstant(Duration);

impl ScaledInstant {
    /// Returns the instant `duration` later.
    pub(crate) fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }

    /// Returns the time until `later`, or zero if `later` has passed.
    pub(crate) fn until(self, later: Self) -> Duration {
        later.0.saturating_sub(self.0)
    }
}

/// The provider's scaled clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    started: Instant,
    began: SystemTime,
    scale: TimeScale,
}

impl Clock {
    pub(crate) fn start(scale: TimeScale) -> Self {
        Self {
            started: Instant::now(),
            began: SystemTime::now(),
            scale,
        }
    }

    pub(crate) fn now(&self) -> ScaledInstant {
        ScaledInstant(self.started.elapsed().mul_f64(self.scale.into()))
    }

    /// Returns the real time since the start, for limits.
    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Converts a scaled instant to real time.
    pub(crate) fn instant(&self, moment: ScaledInstant) -> Instant {
        self.started + self.real_duration(moment.0)
    }

    /// Converts a scaled duration to the real duration that clients observe.
    pub(crate) fn real_duration(&self, duration: Duration) -> Duration {
        duration.min(LONGEST).div_f64(self.scale.into())
    }

    /// Converts a scaled instant to the real time of day.
    pub(crate) fn date(&self, moment: ScaledInstant) -> SystemTime {
        self.began + self.real_duration(moment.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_runs_at_the_configured_scale() {
        let started = Instant::now().checked_sub(Duration::from_secs(3)).unwrap();
        let scale = TimeScale::try_from(10.0).unwrap();
        let clock = Clock {
            started,
            began: SystemTime::UNIX_EPOCH,
            scale,
        };
        let before = started.elapsed();
        let now = ScaledInstant::default().until(clock.now());
        assert!(
            before * 10 <= now && now <= started.elapsed() * 10,
            "{now:?}"
        );

        let after_a_minute = ScaledInstant::default().after(Duration::from_mins(1));
        assert_eq!(
            clock.instant(after_a_minute) - started,
            Duration::from_secs(6)
        );
        assert_eq!(
            clock.date(after_a_minute),
            SystemTime::UNIX_EPOCH + Duration::from_secs(6)
        );
    }

    #[test]
    fn out_of_range_scales_are_rejected() {
        for wrong in [0.0, -1.0, 1_001.0, f64::NAN, f64::INFINITY] {
            assert!(TimeScale::try_from(wrong).is_err(), "{wrong}");
        }
    }
}
