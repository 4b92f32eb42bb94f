//! Rate limit for the creation of rooms.
//!
//! Any client can name a room in a request. Each new room costs a store write (in the embedded store, an
//! fsynced command of the whole cluster) and an entry in every node's memory. Each node therefore limits the
//! rate of new rooms. Existing rooms are never delayed.

use crate::runtime::RuntimeInstant;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// One node's rate limiter for new rooms: a burst, then a steady rate.
#[derive(Debug)]
pub(crate) struct RoomRateLimiter {
    /// The budget that one room consumes.
    each: Duration,
    /// How far `used_until` may run ahead of the clock.
    ahead_max: Duration,
    /// The budget is consumed up to this instant. A past instant means a full budget.
    used_until: Mutex<RuntimeInstant>,
}

impl RoomRateLimiter {
    pub(crate) fn new(burst: u32, per_second: u32) -> Self {
        let each = Duration::from_secs(1) / per_second.max(1);
        Self { each, ahead_max: each * burst.max(1), used_until: Mutex::default() }
    }

    /// Acquires a permit to create one room. Returns `None` if the limit is exceeded.
    pub(crate) fn admit(&self, now: RuntimeInstant) -> Option<RoomPermit<'_>> {
        let mut used_until = self.used_until.lock().unwrap_or_else(PoisonError::into_inner);
        let next = (*used_until).max(now) + self.each;
        if next > now + self.ahead_max {
            metrics::counter!("twinsite_sessions_new_rooms_refused_total").increment(1);
            return None;
        }
        *used_until = next;
        Some(RoomPermit { counted_in: Some(self) })
    }
}

/// A permit to place a room. A counted permit is refunded if it is dropped unused.
#[derive(Debug)]
pub(crate) struct RoomPermit<'a> {
    counted_in: Option<&'a RoomRateLimiter>,
}

impl RoomPermit<'_> {
    /// Returns a free permit, for an existing room.
    pub(crate) const fn uncounted() -> Self {
        Self { counted_in: None }
    }

    /// Consumes the permit after the room was created.
    pub(crate) fn spend(mut self) {
        self.counted_in = None;
    }
}

impl Drop for RoomPermit<'_> {
    fn drop(&mut self) {
        if let Some(all) = self.counted_in {
            let mut used_until = all.used_until.lock().unwrap_or_else(PoisonError::into_inner);
            used_until.0 = used_until.0.saturating_sub(all.each);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGUN: RuntimeInstant = RuntimeInstant(Duration::from_secs(100));

    #[test]
    fn a_burst_passes_and_unused_permits_are_refunded() {
        let rooms = RoomRateLimiter::new(3, 1);
        for _ in 0..10 {
            assert!(rooms.admit(BEGUN).is_some(), "given back each time");
        }
        for _ in 0..3 {
            rooms.admit(BEGUN).unwrap().spend();
        }
        assert!(rooms.admit(BEGUN).is_none());
    }

    #[test]
    fn permits_refill_over_time() {
        let rooms = RoomRateLimiter::new(1, 50);
        rooms.admit(BEGUN).unwrap().spend();
        assert!(rooms.admit(BEGUN + Duration::from_millis(19)).is_none());
        rooms.admit(BEGUN + Duration::from_millis(20)).unwrap().spend();
        assert!(rooms.admit(BEGUN + Duration::from_millis(39)).is_none(), "one at a time");
    }
}
