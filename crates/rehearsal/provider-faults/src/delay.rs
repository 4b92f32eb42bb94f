//! Duration distributions: constant, uniform between two limits, or long-tailed.

use fastrand::Rng;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Maximum duration in a configuration.
const LONGEST: Duration = Duration::from_hours(24 * 365);
/// The 99th percentile of a normal distribution, in standard deviations.
const P99_DEVIATIONS: f64 = 2.326_347_874;
/// Cap on a sample, as a multiple of the 99th percentile.
const TAIL_MAX: f64 = 3.0;

/// A distribution of durations. Written as `"30s"` (constant), `"20s..90s"` (uniform) or
/// `"35s, p99 4m"` (log-normal, with median and 99th percentile).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Delay {
    /// A constant duration.
    Exactly(Duration),
    /// Uniform between the two limits.
    Between(Duration, Duration),
    /// Log-normal: mostly near the median, with a long tail.
    Skewed {
        median: Duration,
        /// The 99th percentile.
        p99: Duration,
    },
}

/// The text is not a valid distribution of durations.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a valid delay: write \"30s\", \"20s..90s\" or \"35s, p99 4m\", a year at most"
)]
pub struct DelayError(String);

impl Delay {
    /// No delay.
    pub const NONE: Self = Self::Exactly(Duration::ZERO);

    /// Draws a sample.
    pub fn draw(self, lots: &mut Rng) -> Duration {
        match self {
            Self::Exactly(duration) => duration,
            Self::Between(from, to) => from + to.saturating_sub(from).mul_f64(lots.f64()),
            Self::Skewed { median, p99 } => {
                let spread = (p99.as_secs_f64() / median.as_secs_f64()).ln() / P99_DEVIATIONS;
                // Box-Muller transform from two uniform samples to a normal one. The first must not
                // be 0.
                let distance = (-2.0 * (1.0 - lots.f64()).ln()).sqrt();
                let deviation = distance * (std::f64::consts::TAU * lots.f64()).cos();
                let drawn = median.as_secs_f64() * (spread * deviation).exp();
                Duration::from_secs_f64(drawn.min(p99.as_secs_f64() * TAIL_MAX))
            }
        }
    }
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = humantime::format_duration;
        match self {
            Self::Exactly(duration) => write!(f, "{}", text(*duration)),
            Self::Between(from, to) => write!(f, "{}..{}", text(*from), text(*to)),
            Self::Skewed { median, p99 } => write!(f, "{}, p99 {}", text(*median), text(*p99)),
        }
    }
}

impl FromStr for Delay {
    type Err = DelayError;
    fn from_str(text: &str) -> Result<Self, DelayError> {
        let bad = || DelayError(text.chars().take(60).collect());
        let duration = |text: &str| {
            let parsed = humantime::parse_duration(text.trim()).map_err(|_| bad())?;
            if parsed > LONGEST {
                Err(bad())
            } else {
                Ok(parsed)
            }
        };
        if let Some((from, to)) = text.split_once("..") {
            let from = duration(from)?;
            let to = duration(to)?;
            return if from <= to {
                Ok(Self::Between(from, to))
            } else {
                Err(bad())
            };
        }

        if let Some((median, p99)) = text.split_once(", p99") {
            let median = duration(median)?;
            let p99 = duration(p99)?;
            let is_tail = !median.is_zero() && median <= p99;
            return if is_tail {
                Ok(Self::Skewed { median, p99 })
            } else {
                Err(bad())
            };
        }

        duration(text).map(Self::Exactly)
    }
}

impl TryFrom<String> for Delay {
    type Error = DelayError;
    fn try_from(text: String) -> Result<Self, DelayError> {
        text.parse()
    }
}

impl From<Delay> for String {
    fn from(delay: Delay) -> Self {
        delay.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fastrand::Rng;
    use proptest::prelude::*;

    fn delay(text: &str) -> Delay {
        text.parse().unwrap()
    }

    #[test]
    fn samples_match_the_median_and_99th_percentile() {
        let tail = delay("35s, p99 4m");
        let mut lots = Rng::with_seed(1);
        let draws: Vec<_> = (0..20_000).map(|_| tail.draw(&mut lots)).collect();
        let longer_than = |limit| {
            draws
                .iter()
                .filter(|drawn| **drawn > Duration::from_secs(limit))
                .count() as f64
                / 20_000.0
        };
        assert!(
            (0.48..0.52).contains(&longer_than(35)),
            "{}",
            longer_than(35)
        );
        assert!(
            (0.006..0.014).contains(&longer_than(240)),
            "{}",
            longer_than(240)
        );
        assert!(draws.iter().all(|drawn| *drawn <= Duration::from_secs(720)));
    }

    #[test]
    fn invalid_delays_are_rejected_with_examples() {
        for wrong in [
            "",
            "30",
            "90s..20s",
            "4m, p99 35s",
            "0s, p99 4m",
            "20s..",
            "2years",
            "-3s",
        ] {
            let message = wrong.parse::<Delay>().unwrap_err().to_string();
            assert!(message.contains("20s..90s"), "{wrong}: {message}");
        }
    }

    proptest! {
        #[test]
        fn every_draw_is_within_its_limits(from in 0_u64..1_000, more in 0_u64..1_000, seed: u64) {
            let (from, to) = (Duration::from_millis(from), Duration::from_millis(from + more));
            let drawn = Delay::Between(from, to).draw(&mut Rng::with_seed(seed));
            prop_assert!(from <= drawn && drawn <= to);
        }

        #[test]
        fn display_and_parse_round_trip(text in "[0-9a-z., ]{0,20}") {
            if let Ok(delay) = text.parse::<Delay>() {
                prop_assert_eq!(delay.to_string().parse::<Delay>().unwrap(), delay);
            }
        }
    }
}
