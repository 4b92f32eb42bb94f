//! Rate limit for the creation of rooms.
//!
//! Any client can name a room in a request. Each new room costs a store write (in the embedded
//! store, an fsynced command of the whole cluster) and an entry in every node's memory. Each node
//! therefore limits the rate of new rooms. Existing rooms are never delayed.

use crate::runtime::RuntimeInstant;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

/// A client may use this multiple of the budget that is still free. The largest user thus stops
/// first, and leaves a rest.
const SHARE_FACTOR: usize = 4;

/// One node's rate limiter for new rooms: a burst, then a steady rate.
#[derive(Debug)]
pub(crate) struct RoomRateLimiter {
    /// The time after which one room stops counting.
    each: Duration,
    /// The budget of all clients, in rooms. A client that is alone gets the whole burst of it.
    budget: usize,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    /// The client of each room that still counts, oldest first.
    clients: VecDeque<Option<IpAddr>>,
    /// The time at which the oldest room stops counting.
    next_refill: RuntimeInstant,
}

impl RoomRateLimiter {
    pub(crate) fn new(burst: u32, per_second: u32) -> Self {
        let each = Duration::from_secs(1) / per_second.max(1);
        let burst = burst.max(1) as usize;
        Self {
            each,
            budget: burst + burst / SHARE_FACTOR,
            usage: Mutex::default(),
        }
    }

    /// Acquires a permit to create one room. Returns `None` if the client has used up its share.
    pub(crate) fn admit(
        &self,
        client: Option<IpAddr>,
        now: RuntimeInstant,
    ) -> Option<RoomPermit<'_>> {
        let mut usage = self.usage.lock();
        while usage.next_refill <= now && usage.clients.pop_front().is_some() {
            usage.next_refill.0 += self.each;
        }
        if usage.clients.is_empty() {
            usage.next_refill = now + self.each;
        }

        let used = usage
            .clients
            .iter()
            .filter(|other| **other == client)
            .count();
        if used >= SHARE_FACTOR * (self.budget - usage.clients.len()) {
            metrics::counter!("twinsite_sessions_new_rooms_refused_total").increment(1);
            return None;
        }

        usage.clients.push_back(client);
        Some(RoomPermit {
            counted_in: Some(self),
            client,
        })
    }
}

/// A permit to place a room. A counted permit is refunded if it is dropped unused.
#[derive(Debug)]
pub(crate) struct RoomPermit<'a> {
    counted_in: Option<&'a RoomRateLimiter>,
    client: Option<IpAddr>,
}

impl RoomPermit<'_> {
    /// Returns a free permit, for an existing room.
    pub(crate) const fn uncounted() -> Self {
        Self {
            counted_in: None,
            client: None,
        }
    }

    /// Consumes the permit after the room was created.
    pub(crate) fn spend(mut self) {
        self.counted_in = None;
    }
}

impl Drop for RoomPermit<'_> {
    fn drop(&mut self) {
        if let Some(all) = self.counted_in {
            let mut usage = all.usage.lock();
            if let Some(index) = usage
                .clients
                .iter()
                .rposition(|client| *client == self.client)
            {
                usage.clients.remove(index);
            }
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
            assert!(rooms.admit(None, BEGUN).is_some(), "given back each time");
        }
        for _ in 0..3 {
            rooms.admit(None, BEGUN).unwrap().spend();
        }
        assert!(rooms.admit(None, BEGUN).is_none());
    }

    #[test]
    fn a_client_that_invents_rooms_leaves_a_share_for_others() {
        let rooms = RoomRateLimiter::new(1_000, 50);
        let create = |client: u8, tries, second| {
            let admit = |_| {
                rooms.admit(
                    Some([192, 0, 2, client].into()),
                    BEGUN + Duration::from_secs(second),
                )
            };
            (0..tries).filter_map(admit).map(RoomPermit::spend).count()
        };
        assert_eq!(
            (create(1, 2_000, 0), create(1, 400, 1), create(2, 100, 1)),
            (1_000, 50, 100)
        );

        for second in 2..60 {
            create(1, 400, second);
            assert_eq!(create(2, 10, second), 10);
        }
    }

    #[test]
    fn permits_refill_over_time() {
        let rooms = RoomRateLimiter::new(1, 50);
        rooms.admit(None, BEGUN).unwrap().spend();
        assert!(
            rooms
                .admit(None, BEGUN + Duration::from_millis(19))
                .is_none()
        );

        rooms
            .admit(None, BEGUN + Duration::from_millis(20))
            .unwrap()
            .spend();
        assert!(
            rooms
                .admit(None, BEGUN + Duration::from_millis(39))
                .is_none(),
            "one at a time"
        );
    }
}
