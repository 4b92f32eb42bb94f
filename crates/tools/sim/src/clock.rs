//! The simulation's true time, and the clocks of one machine.

use std::time::Duration;
use twinsite_model::{BootTime, WallTime};

/// True time in nanoseconds since the beginning of a simulation. No part of the cluster ever sees
/// it.
pub(crate) type TrueTime = u64;

const MILLION: u128 = 1_000_000;
/// The wall clock at the beginning of every simulation.
const WALL_START: u64 = 1_800_000_000_000;

/// Nanoseconds of a duration.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// The clocks of one machine.
#[derive(Debug, Clone)]
pub(crate) struct HostClock {
    /// Start of the current rate, and the clock's count at that time.
    since: TrueTime,
    counted: u64,
    /// Drift relative to true time, in parts per million.
    rate_ppm: i32,
    /// Time that the boot clock missed while the whole guest was paused.
    missed: u64,
    /// The clock's value when the current pause began.
    still: Option<u64>,
    /// Offset of the wall clock, in milliseconds.
    wall_error: i64,
}

impl HostClock {
    /// A clock that shows `start` now.
    pub(crate) fn new(start: u64, rate_ppm: i32) -> Self {
        Self {
            since: 0,
            counted: start,
            rate_ppm,
            missed: 0,
            still: None,
            wall_error: 0,
        }
    }

    fn rate(&self) -> u128 {
        (1_000_000 + i64::from(self.rate_ppm)).unsigned_abs().into()
    }

    /// Returns the clock's value ignoring pauses. Other nodes perceive a lease's length by this
    /// measure.
    pub(crate) fn undisturbed(&self, now: TrueTime) -> u64 {
        let passed = u128::from(now.abs_diff(self.since)) * self.rate();
        // Every poll reads the clock, and a division of 128 bits is slow.
        let passed = u64::try_from(passed)
            .map_or_else(|_| passed / MILLION, |small| (small / 1_000_000).into());
        // A pause may have begun before the last rate change; the current rate approximates its
        // length well enough.
        if now >= self.since {
            self.counted + passed as u64
        } else {
            self.counted - passed as u64
        }
    }

    /// Returns the boot clock's value.
    pub(crate) fn boot(&self, now: TrueTime) -> BootTime {
        BootTime(Duration::from_nanos(self.undisturbed(now) - self.missed))
    }

    /// Returns the first true time at which the clock shows `at`, or `now` if that has passed.
    pub(crate) fn when(&self, now: TrueTime, at: BootTime) -> TrueTime {
        let wanted = nanos(at.0).saturating_add(self.missed);
        if wanted <= self.counted {
            return now;
        }
        let passed = (u128::from(wanted - self.counted) * MILLION).div_ceil(self.rate());
        self.since.saturating_add(passed as u64).max(now)
    }

    /// Changes the drift from now on.
    pub(crate) fn set_rate(&mut self, now: TrueTime, rate_ppm: i32) {
        self.counted = self.undisturbed(now);
        self.since = now;
        self.rate_ppm = rate_ppm;
    }

    /// Pauses the guest together with its boot clock.
    pub(crate) fn pause(&mut self, now: TrueTime) {
        self.still = Some(self.undisturbed(now) - self.missed);
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.still.is_some()
    }

    /// Resumes the guest. The boot clock continues from its previous value, even if its rate
    /// changed meanwhile. Returns the time that the clock missed.
    pub(crate) fn resume(&mut self, now: TrueTime) -> Duration {
        let Some(shown) = self.still.take() else {
            return Duration::ZERO;
        };
        let gap = self.undisturbed(now) - self.missed - shown;
        self.missed += gap;
        Duration::from_nanos(gap)
    }

    /// Returns the wall clock, which operators and NTP can set arbitrarily.
    pub(crate) fn wall(&self, now: TrueTime) -> WallTime {
        WallTime((WALL_START + now / 1_000_000).saturating_add_signed(self.wall_error))
    }

    /// Sets the wall clock's offset in milliseconds; zero corrects it.
    pub(crate) fn set_wall_error(&mut self, milliseconds: i64) {
        self.wall_error = milliseconds;
    }
}

pub(crate) const MS: TrueTime = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_returns_the_first_matching_true_time() {
        let mut clock = HostClock::new(5_000, 99_999);
        clock.set_rate(1_000_003, -100_000);
        for ahead in [1, 7, 1_000, 320_000_000] {
            let at = clock.boot(1_000_003) + Duration::from_nanos(ahead);
            let when = clock.when(1_000_003, at);
            assert!(clock.boot(when) >= at);
            assert!(clock.boot(when - 1) < at);
        }
    }

    #[test]
    fn a_paused_guest_misses_time() {
        let mut clock = HostClock::new(0, 0);
        clock.pause(1_000);
        assert_eq!(clock.resume(4_000), Duration::from_nanos(3_000));
        assert_eq!(clock.boot(5_000), BootTime(Duration::from_nanos(2_000)));
        assert_eq!(clock.undisturbed(5_000), 5_000);
    }

    #[test]
    fn a_rate_change_during_a_pause_keeps_the_clock_monotonic() {
        let mut clock = HostClock::new(0, 500);
        clock.pause(1_000_000);
        let shown = clock.boot(1_000_000);
        clock.set_rate(2_000_000, -500);
        clock.set_rate(3_000_000, 900);
        clock.resume(4_000_000);
        assert_eq!(clock.boot(4_000_000), shown);
    }
}
