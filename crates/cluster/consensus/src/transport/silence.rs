//! The decision to replace a silent connection. TCP itself may wait for minutes after a partition.

use std::ops::Sub;
use std::time::Duration;

/// The longest silence that a connection is granted.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// The silence that is granted until a first response shows the peer's distance.
const SILENCE_AT_FIRST: Duration = Duration::from_secs(2);
/// The silence that is granted, in round trips. A heartbeat times out after two. So one lost packet
/// costs a heartbeat, and so does the handshake of each of two new connections.
const ROUND_TRIPS: u32 = 8;

/// Tracks for how long the calls to a peer have been unanswered. `Time` is a reading of any clock.
///
/// The limit follows the peer's distance. With a fixed limit, each new connection to a distant peer
/// would be replaced before its first response.
#[derive(Debug, Clone, Copy)]
pub struct SilenceTimer<Time> {
    /// Start of the oldest call since the last response. A caller that gives up leaves it set.
    unanswered_since: Option<Time>,
    /// Duration of the last call that ended before its timeout.
    response_time: Option<Duration>,
}

impl<Time> Default for SilenceTimer<Time> {
    fn default() -> Self {
        Self {
            unanswered_since: None,
            response_time: None,
        }
    }
}

impl<Time: Copy + Sub<Output = Duration>> SilenceTimer<Time> {
    /// Records the start of a call, and returns whether it needs a new connection. A near peer may
    /// be silent for `limit_min`.
    pub fn begin_call(&mut self, now: Time, limit_min: Duration) -> bool {
        let limit = self
            .response_time
            .map_or(SILENCE_AT_FIRST, |time| time.saturating_mul(ROUND_TRIPS));
        let since = *self.unanswered_since.get_or_insert(now);

        let is_stale = now - since > limit.min(SILENCE_MAX).max(limit_min);
        if is_stale {
            self.unanswered_since = Some(now);
        }
        is_stale
    }

    /// Records that a call has got a response after this time.
    pub fn record_response(&mut self, took: Duration) {
        self.unanswered_since = None;
        self.response_time = Some(took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time in milliseconds after which a call replaces the connection.
    fn replaced_after(response_ms: Option<u64>) -> Option<u64> {
        let ms = Duration::from_millis;
        let mut timer = SilenceTimer::default();
        if let Some(response_ms) = response_ms {
            timer.begin_call(ms(0), ms(500));
            timer.record_response(ms(response_ms));
        }

        // A pause without calls is no silence.
        let later = Duration::from_hours(1);
        let mut calls = (0..10_000).step_by(100);
        calls.find(|at| timer.begin_call(later + ms(*at), ms(500)))
    }

    /// Each heartbeat times out after two round trips, and a new connection responds after three.
    #[test]
    fn heartbeats_to_a_distant_peer_resume_after_a_lost_packet() {
        let round_trip = Duration::from_millis(300);
        let timeout = 2 * round_trip + Duration::from_millis(1);
        let mut timer = SilenceTimer::default();
        timer.record_response(round_trip);

        // The first is lost, the second opens another connection, and the third is lost too.
        for heartbeat in 0..4 {
            let is_replaced = timer.begin_call(heartbeat * timeout, Duration::from_secs(1));
            assert!(!is_replaced, "heartbeat {heartbeat}");
        }
    }

    #[test]
    fn a_distant_peer_gets_the_time_for_a_new_connection() {
        assert_eq!(replaced_after(Some(10)), Some(600));
        assert_eq!(replaced_after(Some(350)), Some(2_900));
        assert_eq!(replaced_after(Some(9_000)), Some(4_100));
        assert_eq!(replaced_after(None), Some(2_100));
    }
}
