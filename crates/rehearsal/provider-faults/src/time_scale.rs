//! The speed of a simulated provider's clock.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Speed of the provider's clock relative to real time: 0.1 to 1,000.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct TimeScale(f64);

/// The time scale is out of range.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("a time scale of {0} cannot be simulated: write a number from 0.1 to 1000, as in 10")]
pub struct TimeScaleError(f64);

impl TryFrom<f64> for TimeScale {
    type Error = TimeScaleError;
    fn try_from(scale: f64) -> Result<Self, TimeScaleError> {
        if (0.1..=1_000.0).contains(&scale) {
            Ok(Self(scale))
        } else {
            Err(TimeScaleError(scale))
        }
    }
}

impl Default for TimeScale {
    fn default() -> Self {
        Self(1.0)
    }
}

impl fmt::Display for TimeScale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::str::FromStr for TimeScale {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let number: f64 = text
            .parse()
            .map_err(|_| "write a number, as in 10".to_owned())?;
        Self::try_from(number).map_err(|error| error.to_string())
    }
}

impl From<TimeScale> for f64 {
    fn from(scale: TimeScale) -> Self {
        scale.0
    }
}
