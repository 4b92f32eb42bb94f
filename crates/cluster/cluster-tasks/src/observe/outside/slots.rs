//! Start times for the probes of many floating IPs, which would otherwise come in bursts and
//! compete with a takeover.

use std::time::Duration;
use twinsite_model::BootTime;

/// The schedule that the probes of all responding addresses share.
#[derive(Default)]
pub(super) struct ProbeSlots {
    /// The first time after all reserved slots.
    free: Option<BootTime>,
    /// End of the latest pause.
    pause_end: Option<BootTime>,
}

impl ProbeSlots {
    /// Returns the first free time from `now` on, and keeps the `gap` after it free.
    pub(super) fn reserve(&mut self, now: BootTime, gap: Duration) -> BootTime {
        let slot = self
            .free
            .max(self.pause_end)
            .map_or(now, |free| free.max(now));
        self.free = Some(slot + gap);
        slot
    }

    /// Starts a pause, unless the last one ended less than a `round` ago. Frequent moves thus
    /// cannot stop the probes.
    pub(super) fn pause(&mut self, now: BootTime, length: Duration, round: Duration) {
        if self.pause_end.is_none_or(|end| now >= end + round) {
            self.pause_end = Some(now + length);
        }
    }

    /// Whether a probe must give up its slot and reserve another.
    pub(super) fn is_paused(&self, now: BootTime) -> bool {
        self.pause_end.is_some_and(|end| now < end)
    }
}

/// Returns the time of the first batch at or after a slot. A `period` of zero means no batches.
pub(super) fn batch_of(slot: BootTime, period: Duration) -> BootTime {
    let batch = slot
        .0
        .as_nanos()
        .checked_next_multiple_of(period.as_nanos());
    batch.map_or(slot, |nanos| BootTime(Duration::from_nanos_u128(nanos)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn probes_that_are_due_together_start_a_gap_apart() {
        let mut slots = ProbeSlots::default();
        let begin = BootTime::default();
        let starts =
            [0, 0, 5, 100, 100].map(|due| slots.reserve(begin + ms(due), ms(10)).since(begin));
        assert_eq!(starts, [0, 10, 20, 100, 110].map(ms));
    }

    #[test]
    fn a_slot_joins_the_next_batch() {
        let batch = |slot, period| batch_of(BootTime(ms(slot)), ms(period)).0;
        assert_eq!(
            [1, 100, 101].map(|slot| batch(slot, 100)),
            [100, 100, 200].map(ms)
        );
        assert_eq!(batch(7, 0), ms(7));
    }

    #[test]
    fn frequent_moves_leave_a_round_between_two_pauses() {
        let mut slots = ProbeSlots::default();
        let begin = BootTime::default();
        slots.pause(begin, ms(500), ms(2_000));
        assert_eq!(slots.reserve(begin, ms(10)), begin + ms(500));
        let is_paused = [400, 500, 2_499, 2_500].map(|at| {
            slots.pause(begin + ms(at), ms(500), ms(2_000));
            slots.is_paused(begin + ms(at))
        });
        assert_eq!(is_paused, [true, false, false, true]);
    }
}
