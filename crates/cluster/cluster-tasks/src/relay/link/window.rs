//! Limits the bytes in transit on a link, so that downloads fill no queue that lease renewals must
//! pass.
//!
//! The window grows while a round trip takes little longer than the shortest one so far, and
//! shrinks otherwise. That is the idea of LEDBAT (RFC 6817). The other relay acknowledges the
//! bytes, so the time includes both kernels' buffers.

use std::collections::VecDeque;
use std::time::Duration;
use twinsite_model::BootTime;

/// The bytes that a receiver acknowledges immediately. Fewer wait for its next message.
pub(super) const ACKNOWLEDGED_BYTES: usize = 1_024;
/// The time by which the link's own traffic may lengthen a round trip.
const DELAY_MAX: Duration = Duration::from_millis(20);
const SIZE_MIN: u64 = 24 << 10;
const SIZE_MAX: u64 = 8 << 20;
/// The window changes by this fraction in each round trip.
const CHANGE_DIVISOR: u64 = 4;

pub(super) struct Window {
    size: u64,
    sent: u64,
    acknowledged: u64,
    in_transit: VecDeque<SentMessage>,
    /// The value of `sent` at the end of the last message.
    ended: u64,
    shortest_trip: Duration,
}

struct SentMessage {
    end: u64,
    sent_at: BootTime,
    /// Whether it is large enough for an immediate acknowledgement.
    is_timed: bool,
    /// Whether the window was in full use. An unused one must not grow.
    is_limited: bool,
}

impl Default for Window {
    fn default() -> Self {
        let in_transit = VecDeque::new();
        Self {
            size: SIZE_MIN,
            sent: 0,
            acknowledged: 0,
            in_transit,
            ended: 0,
            shortest_trip: Duration::MAX,
        }
    }
}

impl Window {
    /// Whether another packet may be sent, if the window is larger by `extra` bytes.
    pub(super) fn has_room(&self, extra: usize) -> bool {
        self.sent - self.acknowledged < self.size + extra as u64
    }

    pub(super) const fn add(&mut self, bytes: usize) {
        self.sent += bytes as u64;
    }

    pub(super) fn end_message(&mut self, now: BootTime) {
        let bytes = self.sent - self.ended;
        self.ended = self.sent;

        if bytes > 0 {
            let is_timed = bytes >= ACKNOWLEDGED_BYTES as u64;
            let is_limited = self.sent - self.acknowledged > self.size / 2;
            self.in_transit.push_back(SentMessage {
                end: self.sent,
                sent_at: now,
                is_timed,
                is_limited,
            });
        }
    }

    /// Returns the time at which the oldest unacknowledged message was sent.
    pub(super) fn oldest(&self) -> Option<BootTime> {
        self.in_transit.front().map(|message| message.sent_at)
    }

    /// Takes the number of all bytes that the other end has received.
    pub(super) fn acknowledge(&mut self, received: u64, now: BootTime) {
        let before = self.acknowledged;
        let received = received.clamp(before, self.sent);
        self.acknowledged = received;
        let arrived = std::iter::from_fn(|| {
            self.in_transit
                .pop_front_if(|message| message.end <= received)
        });
        let Some(newest) = arrived.filter(|message| message.is_timed).last() else {
            return;
        };

        let trip = now.since(newest.sent_at);
        let change = (received - before) / CHANGE_DIVISOR;
        self.shortest_trip = self.shortest_trip.min(trip);
        if trip > self.shortest_trip + DELAY_MAX {
            self.size = self.size.saturating_sub(change).max(SIZE_MIN);
        } else if newest.is_limited {
            self.size = (self.size + change).min(SIZE_MAX);
        }
    }
}
