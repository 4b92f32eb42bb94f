//! The choice between two connections to one peer.
//!
//! After a lost packet, TCP holds back all later messages for at least 200 ms, and doubles that
//! time with each further loss. Urgent calls therefore change to a second connection. A network
//! without losses never opens it.

use std::ops::Sub;
use std::time::Duration;

/// Time without a response after which the next call takes the other connection.
const OVERDUE: Duration = Duration::from_millis(50);

/// Tracks which of two connections the calls use. `Time` is a reading of any clock.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionPair<Time> {
    /// Index of the connection in use.
    current: usize,
    /// Start of its oldest call since its last response.
    unanswered_since: Option<Time>,
}

impl<Time> Default for ConnectionPair<Time> {
    fn default() -> Self {
        Self {
            current: 0,
            unanswered_since: None,
        }
    }
}

impl<Time: Copy + Sub<Output = Duration>> ConnectionPair<Time> {
    /// Returns the index of the connection for a call that begins now: 0 or 1.
    pub fn choose(&mut self, now: Time) -> usize {
        if self
            .unanswered_since
            .take_if(|since| now - *since > OVERDUE)
            .is_some()
        {
            self.current = 1 - self.current;
        }
        self.unanswered_since.get_or_insert(now);
        self.current
    }

    /// Records that a call on this connection has ended before its timeout.
    pub fn record_response(&mut self, index: usize) {
        if index == self.current {
            self.unanswered_since = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_overdue_call_changes_the_connection() {
        let mut pair = ConnectionPair::default();
        let at = Duration::from_millis;
        assert_eq!([pair.choose(at(0)), pair.choose(at(10))], [0, 0]);
        pair.record_response(0);
        assert_eq!([pair.choose(at(5_000)), pair.choose(at(5_075))], [0, 1]);
        pair.record_response(1);
        assert_eq!(pair.choose(at(5_150)), 1);
        // A late response on the first connection is no evidence about the second.
        pair.record_response(0);
        assert_eq!(pair.choose(at(5_225)), 0);
    }
}
