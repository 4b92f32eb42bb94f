//! Sliding-window rate limits.

use crate::clock::ScaledInstant;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of tracked callers. Beyond it, the first caller in name order is evicted.
const CALLERS_MAX: usize = 1_000;

/// Times of each caller's recent calls.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter(BTreeMap<String, VecDeque<ScaledInstant>>);

impl RateLimiter {
    /// Counts a call. A call over the limit is not counted, and the error is the time until the next call is allowed.
    pub(crate) fn count(
        &mut self,
        caller: &str,
        most: u32,
        per: Duration,
        now: ScaledInstant,
    ) -> Result<(), Duration> {
        if self.0.len() >= CALLERS_MAX && !self.0.contains_key(caller) {
            self.0.pop_first();
        }
        let calls = self.0.entry(caller.to_owned()).or_default();
        while calls.front().is_some_and(|call| call.until(now) >= per) {
            calls.pop_front();
        }
        match calls.front() {
            Some(first) if calls.len() >= most as usize => Err(per.saturating_sub(first.until(now))),
            _ => {
                calls.push_back(now);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_slides() {
        let (mut limits, hour) = (RateLimiter::default(), Duration::from_hours(1));
        let mut call = |caller, seconds| {
            limits.count(caller, 2, hour, ScaledInstant::default().after(Duration::from_secs(seconds)))
        };
        assert_eq!((call("a", 0), call("a", 600), call("b", 600)), (Ok(()), Ok(()), Ok(())));
        assert_eq!(call("a", 601), Err(Duration::from_secs(2_999)));
        assert_eq!((call("a", 3_600), call("a", 3_601)), (Ok(()), Err(Duration::from_secs(599))));
    }
}
