//! Time types for the pure code, which receives the time as input and never reads a clock.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

/// Milliseconds since the Unix epoch on the leader's wall clock. It serves for display, expiries
/// and windows, but safety never depends on it (see `docs/explanation/safety.md`). Commands carry
/// it, and only a correction sets the state's time back: see [`crate::State::wall`].
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct WallTime(pub u64);

impl WallTime {
    /// The time `later` than this one.
    #[must_use]
    pub fn plus(self, later: Duration) -> Self {
        Self(
            self.0
                .saturating_add(u64::try_from(later.as_millis()).unwrap_or(u64::MAX)),
        )
    }

    /// The time `earlier` than this one.
    #[must_use]
    pub fn minus(self, earlier: Duration) -> Self {
        Self(
            self.0
                .saturating_sub(u64::try_from(earlier.as_millis()).unwrap_or(u64::MAX)),
        )
    }

    /// How long it has been since `earlier`; zero if that lies ahead.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Formats the time for people, as in `2027-01-15 08:00 UTC`.
    pub fn to_minute(self) -> String {
        let text = self.to_string();
        if self.0 < YEAR_10000_MS
            && let Some(minute) = text.get(..16)
        {
            return minute.replace('T', " ") + " UTC";
        }
        text
    }
}

impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // RFC 3339 years have four digits, so later times have no date (`u64::MAX` means "never").
        if self.0 >= YEAR_10000_MS {
            return f.pad("after the year 9999");
        }
        let at = std::time::UNIX_EPOCH + Duration::from_millis(self.0);
        write!(f, "{}", humantime::format_rfc3339_millis(at))
    }
}

/// The first instant of the year 10000, which RFC 3339 cannot write.
const YEAR_10000_MS: u64 = 253_402_300_800_000;

/// An instant on one machine's `CLOCK_BOOTTIME`, which keeps counting during suspend. Instants of
/// different machines are not comparable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BootTime(pub Duration);

impl BootTime {
    /// How long it has been since `earlier`; zero if that lies ahead.
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for BootTime {
    type Output = Self;
    fn add(self, later: Duration) -> Self {
        Self(self.0.saturating_add(later))
    }
}

impl Sub<Duration> for BootTime {
    type Output = Self;
    fn sub(self, earlier: Duration) -> Self {
        Self(self.0.saturating_sub(earlier))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_time_can_be_written() {
        assert_eq!(WallTime(0).to_string(), "1970-01-01T00:00:00.000Z");
        assert_eq!(
            WallTime(YEAR_10000_MS - 1).to_string(),
            "9999-12-31T23:59:59.999Z"
        );
        assert_eq!(WallTime(YEAR_10000_MS).to_string(), "after the year 9999");
        assert_eq!(WallTime(u64::MAX).to_string(), "after the year 9999");
    }

    #[test]
    fn time_arithmetic_saturates() {
        assert_eq!(WallTime(5).plus(Duration::MAX), WallTime(u64::MAX));
        assert_eq!(
            BootTime(Duration::MAX) + Duration::MAX,
            BootTime(Duration::MAX)
        );
        assert_eq!(BootTime::default() - Duration::MAX, BootTime::default());
    }
}
