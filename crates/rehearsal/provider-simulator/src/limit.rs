//! Sliding-window rate limits, in real time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of tracked callers. Beyond it, the first caller in name order is evicted.
const CALLERS_MAX: usize = 1_000;

/// Times of each caller's recent calls.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    calls: BTreeMap<String, VecDeque<Duration>>,
    /// Number of calls that broke one of the provider's own limits or hit a login block. Injected
    /// faults do not count.
    pub(crate) violations: u64,
}

impl RateLimiter {
    /// Counts a call. A call over the limit is not counted, and the error is the time until the
    /// next call is allowed.
    pub(crate) fn count(
        &mut self,
        caller: &str,
        most: u32,
        per: Duration,
        now: Duration,
    ) -> Result<(), Duration> {
        if self.calls.len() >= CALLERS_MAX && !self.calls.contains_key(caller) {
            self.calls.pop_first();
        }

        let calls = self.calls.entry(caller.to_owned()).or_default();
        while calls
            .front()
            .is_some_and(|call| now.saturating_sub(*call) >= per)
        {
            calls.pop_front();
        }

        match calls.front() {
            Some(first) if calls.len() >= most as usize => {
                Err(per.saturating_sub(now.saturating_sub(*first)))
            }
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
        let mut limits = RateLimiter::default();
        let hour = Duration::from_hours(1);
        let mut call =
            |caller, seconds| limits.count(caller, 2, hour, Duration::from_secs(seconds));
        assert_eq!(
            (call("a", 0), call("a", 600), call("b", 600)),
            (Ok(()), Ok(()), Ok(()))
        );
        assert_eq!(call("a", 601), Err(Duration::from_secs(2_999)));
        assert_eq!(
            (call("a", 3_600), call("a", 3_601)),
            (Ok(()), Err(Duration::from_secs(599)))
        );
    }
}
