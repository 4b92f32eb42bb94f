//! Retry budget of one core. Without a budget, retries would double the load when all upstreams are
//! down.

use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// Number of retries in a full reserve. The reserve serves cores with few requests.
const RESERVE_MAX: f64 = 20.0;
/// Number of retries that the reserve gains in a second.
const RESERVE_PER_SECOND: f64 = 5.0;
/// A deposit counts in its own window and in the next one.
const WINDOW: Duration = Duration::from_secs(1);

/// Each request deposits a part of a credit, and each retry withdraws a whole one.
///
/// Deposits expire instead of having a maximum. The budget thus grows with the request rate, as
/// does the burst of failures after the loss of an upstream.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    /// Start of the current window.
    window: Cell<Instant>,
    /// Credits of the current window.
    current: Cell<f64>,
    /// Credits of the previous window.
    previous: Cell<f64>,
    reserve: Cell<f64>,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self {
            window: Cell::new(Instant::now()),
            current: Cell::new(0.0),
            previous: Cell::new(0.0),
            reserve: Cell::new(RESERVE_MAX),
        }
    }
}

impl RetryBudget {
    /// Records a request.
    pub(crate) fn deposit(&self, percent: u32, now: Instant) {
        self.advance(now);
        self.current
            .set(self.current.get() + f64::from(percent) / 100.0);
    }

    /// Returns whether one more attempt is allowed.
    pub(crate) fn withdraw(&self, now: Instant) -> bool {
        self.advance(now);

        // The credits that expire first are spent first.
        for credits in [&self.previous, &self.current, &self.reserve] {
            if credits.get() >= 1.0 {
                credits.set(credits.get() - 1.0);
                return true;
            }
        }
        false
    }

    /// Begins a new window if the current one has ended.
    fn advance(&self, now: Instant) {
        if now < self.window.get() + WINDOW {
            return;
        }

        let elapsed = now - self.window.replace(now);
        let credits = self.current.take();
        self.previous
            .set(if elapsed < 2 * WINDOW { credits } else { 0.0 });

        let refilled = self.reserve.get() + elapsed.as_secs_f64() * RESERVE_PER_SECOND;
        self.reserve.set(refilled.min(RESERVE_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_failures_gets_the_share_of_recent_requests_and_the_reserve() {
        // Percentage, seconds between 1,000 requests and their failures, and allowed retries.
        for (percent, delay, allowed) in [(25, 0, 270), (100, 1, 1_020), (100, 2, 20), (0, 0, 20)] {
            let budget = RetryBudget::default();
            let start = budget.window.get();
            (0..1_000).for_each(|_| budget.deposit(percent, start));
            let retries = |delay| {
                (0..2_000)
                    .map(|_| usize::from(budget.withdraw(start + delay * WINDOW)))
                    .sum::<usize>()
            };
            assert_eq!(retries(delay), allowed, "{percent} % after {delay} s");
            assert_eq!(retries(delay + 1), 5, "the reserve refills");
        }
    }
}
