//! Recent requests of all nodes to providers' APIs. Nodes exchange the log through the leader, so
//! that they share each rate limit.
//!
//! Merging keeps the larger value of each entry. So copies may arrive in any order, and the log
//! outlives restarts and elections. The log is not replicated state, and no safety rule depends on
//! it.

use crate::time::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of slots per window. A request counts up to one slot longer than its window.
const SLOTS: u32 = 12;
/// Longest window or pause. Entries that expire later come from a wrong clock.
const HORIZON: Duration = Duration::from_hours(2);

/// The requests of one process in one short period.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestSlot {
    /// Name of the rate limit, which includes the account.
    pub budget: String,
    /// Time at which these requests no longer count.
    pub expires: WallTime,
    /// Random number of the sending process.
    pub sender: u64,
}

/// Requests that still count against a rate limit, and pauses that providers have demanded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RequestLog {
    /// Number of requests in each slot.
    pub counts: BTreeMap<RequestSlot, u32>,
    /// End of the pause of each budget.
    pub pauses: BTreeMap<String, WallTime>,
}

impl RequestLog {
    /// Counts a request for at least `window`.
    pub fn record(&mut self, budget: &str, sender: u64, window: Duration, now: WallTime) {
        let slot_ms = u64::try_from((window / SLOTS).as_millis())
            .unwrap_or(u64::MAX)
            .max(1);
        let expires = WallTime(now.0.div_ceil(slot_ms).saturating_mul(slot_ms)).plus(window);
        let count = self
            .counts
            .entry(RequestSlot {
                budget: budget.to_owned(),
                expires,
                sender,
            })
            .or_default();
        *count = count.saturating_add(1);
    }

    /// Returns the number of requests within the last `window`. Ignores a node whose clock is ahead
    /// by more than a window.
    pub fn used(&self, budget: &str, window: Duration, now: WallTime) -> u32 {
        let counts = |slot: &RequestSlot| {
            slot.budget == budget && now < slot.expires && slot.expires.since(now) <= 2 * window
        };
        self.counts
            .iter()
            .filter(|(slot, _)| counts(slot))
            .fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }

    /// Pauses a budget, unless it is paused for longer.
    pub fn pause(&mut self, budget: &str, until: WallTime) {
        let known = self.pauses.entry(budget.to_owned()).or_default();
        *known = until.max(*known);
    }

    /// Returns the rest of a budget's pause; zero if there is none.
    pub fn paused_for(&self, budget: &str, now: WallTime) -> Duration {
        self.pauses
            .get(budget)
            .map_or(Duration::ZERO, |until| until.since(now))
    }

    /// Adds the knowledge of another copy.
    pub fn merge(&mut self, other: &Self) {
        for (slot, count) in &other.counts {
            let known = self.counts.entry(slot.clone()).or_default();
            *known = (*count).max(*known);
        }
        for (budget, until) in &other.pauses {
            self.pause(budget, *until);
        }
    }

    /// Removes expired entries.
    pub fn prune(&mut self, now: WallTime) {
        let is_current = |expires: WallTime| now < expires && expires.since(now) <= HORIZON;
        self.counts.retain(|slot, _| is_current(slot.expires));
        self.pauses.retain(|_, until| is_current(*until));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MINUTE: Duration = Duration::from_mins(1);

    #[test]
    fn a_clock_that_is_far_ahead_blocks_no_other_node() {
        let mut log = RequestLog::default();
        let now = WallTime(1_000_000);
        log.record("a", 1, MINUTE, now.plus(10 * MINUTE));
        log.record("b", 1, MINUTE, now);
        assert_eq!(
            (log.used("a", MINUTE, now), log.used("b", MINUTE, now)),
            (0, 1)
        );
        log.pause("a", now.plus(24 * HORIZON));
        log.prune(now);
        assert_eq!(log.paused_for("a", now), Duration::ZERO);
    }

    proptest! {
        #[test]
        fn merged_copies_count_every_request_in_the_window_once(
            requests in proptest::collection::vec((0_usize..5, 0_u64..9_000, 0_usize..5), 1..100),
        ) {
            let mut logs = vec![RequestLog::default(); 5];
            let mut now = WallTime(1_000_000);
            let mut times = Vec::new();
            for (node, later_ms, listener) in requests {
                now = WallTime(now.0 + later_ms);
                logs[node].record("a", node as u64, MINUTE, now);
                times.push(now);
                let copy = logs[node].clone();
                logs[listener].merge(&copy);
                logs[listener].prune(now);
            }
            let mut all = RequestLog::default();
            for log in &logs {
                all.merge(log);
            }
            let within = |window| times.iter().filter(|at| now.since(**at) < window).count();
            let used = all.used("a", MINUTE, now) as usize;
            prop_assert!(within(MINUTE) <= used && used <= within(MINUTE + MINUTE / SLOTS));
            all.prune(now.plus(2 * MINUTE));
            prop_assert_eq!(all, RequestLog::default());
        }
    }
}
