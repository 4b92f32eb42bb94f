//! Notices that an owner's own firewall drops relayed packets. To a keeper, that can look like
//! clients that are asleep.

use std::time::Duration;
use twinsite_model::BootTime;

/// Time for which all packets of one direction must be dropped.
const BLOCKED_TIME: Duration = Duration::from_millis(2_500);
/// Time without a packet after which the earlier ones no longer count. A keeper's probes are closer
/// together.
const GAP_MAX: Duration = Duration::from_secs(2);

/// The packets of one direction.
#[derive(Debug, Default)]
pub(super) struct Blockage {
    has_passed: bool,
    has_offered: bool,
    /// The first and the last review that found packets, none of which had passed.
    dropped: Option<(BootTime, BootTime)>,
}

impl Blockage {
    /// Records a packet that should pass, or has.
    pub(super) const fn record(&mut self, has_passed: bool) {
        self.has_offered = true;
        self.has_passed |= has_passed;
    }

    /// Returns whether the packets have been dropped for long enough. It then starts again.
    pub(super) fn review(&mut self, now: BootTime) -> bool {
        let Self {
            has_passed,
            has_offered,
            dropped,
        } = std::mem::take(self);
        let earlier = dropped.filter(|(_, last)| !has_passed && now.since(*last) <= GAP_MAX);
        let dropped = if has_offered && !has_passed {
            Some((earlier.map_or(now, |(first, _)| first), now))
        } else {
            earlier
        };
        let is_blocked = dropped.is_some_and(|(first, last)| last.since(first) >= BLOCKED_TIME);
        if !is_blocked {
            self.dropped = dropped;
        }
        is_blocked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is half a second: with dropped packets, with some that pass, or without any.
    fn is_blocked(rounds: &str) -> bool {
        let mut blockage = Blockage::default();
        rounds.chars().zip(0..).any(|(round, number)| {
            if round != ' ' {
                blockage.record(round == '+');
            }
            blockage.review(BootTime(number * Duration::from_millis(500)))
        })
    }

    #[test]
    fn only_a_lasting_loss_of_all_packets_is_a_blockage() {
        assert!(is_blocked("++xxxxxx") && is_blocked("x x  x"));
        assert!(
            !is_blocked("xxxxx+xxxxx+")
                && !is_blocked("x      x      x")
                && !is_blocked("xx        ")
        );
    }
}
