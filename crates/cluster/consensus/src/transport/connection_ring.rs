//! The choice among several connections to one peer.
//!
//! After a lost packet, TCP holds back all later messages for at least 200 ms, and doubles that
//! time with each further loss. Urgent calls therefore change to the next connection. A near peer
//! on a network without losses needs only the first.

use std::ops::Sub;
use std::time::Duration;

/// The most connections in a ring. In the simulation, a loss of 2 % stalls all connections of a
/// smaller ring often enough to end a lease of `lan`.
pub const RING_SIZE_MAX: usize = 4;
/// Time without a response after which the next call takes the next connection. It is below the
/// shortest heartbeat.
const OVERDUE: Duration = Duration::from_millis(20);

/// Tracks which connection the calls use. `Time` is a reading of any clock.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionRing<Time> {
    /// The ring grows only when its newest connection has responded. Otherwise each call to a
    /// distant peer would wait for the handshake of yet another connection.
    size: usize,
    /// Index of the connection in use.
    current: usize,
    /// Start of its oldest call since its last response.
    unanswered_since: Option<Time>,
}

impl<Time> Default for ConnectionRing<Time> {
    fn default() -> Self {
        Self {
            size: 2,
            current: 0,
            unanswered_since: None,
        }
    }
}

impl<Time: Copy + Sub<Output = Duration>> ConnectionRing<Time> {
    /// Returns the index of the connection for a call that begins now.
    pub fn choose(&mut self, now: Time) -> usize {
        if self
            .unanswered_since
            .take_if(|since| now - *since > OVERDUE)
            .is_some()
        {
            self.current = (self.current + 1) % self.size;
        }
        self.unanswered_since.get_or_insert(now);
        self.current
    }

    /// Records that a call on this connection has got a response.
    pub fn record_response(&mut self, index: usize) {
        if index == self.current {
            self.unanswered_since = None;
        }
        if index + 1 == self.size {
            self.size = (self.size + 1).min(RING_SIZE_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_overdue_call_changes_the_connection() {
        let mut ring = ConnectionRing::default();
        let at = Duration::from_millis;
        assert_eq!([ring.choose(at(0)), ring.choose(at(10))], [0, 0]);
        ring.record_response(0);
        assert_eq!([ring.choose(at(5_000)), ring.choose(at(5_075))], [0, 1]);
        ring.record_response(1);
        assert_eq!(ring.choose(at(5_150)), 1);
        // A late response on the first connection is no evidence about the second.
        ring.record_response(0);
        assert_eq!(ring.choose(at(5_225)), 2);
    }

    #[test]
    fn only_one_connection_that_has_never_responded_is_added() {
        let mut ring = ConnectionRing::default();
        let mut seconds = (0..).map(Duration::from_secs);
        let mut used = |ring: &mut ConnectionRing<_>| {
            let calls = seconds.by_ref().take(10);
            calls.map(|at| ring.choose(at) + 1).max().unwrap()
        };

        assert_eq!(used(&mut ring), 2);
        for (responding, size) in [(0, 2), (1, 3), (2, 4), (3, RING_SIZE_MAX)] {
            ring.record_response(responding);
            assert_eq!(used(&mut ring), size);
        }
    }
}
