//! Remembers this node's last time without a quorum. The next leader needs it to tell how long an
//! outage has lasted.

use std::time::Duration;
use twinsite_controller::QuorumGap;
use twinsite_model::BootTime;

/// Time for which a gap is reported after its end. The leader then knows of it.
const REPORTING_PERIOD: Duration = Duration::from_mins(1);

/// A node is *active* while it knows of a quorum, or serves an address without one.
#[derive(Debug, Default)]
pub(super) struct QuorumGaps {
    /// The last time at which this process was active, or else its start.
    active_at: Option<BootTime>,
    /// Until this process is first active: the time from its predecessor's last activity to
    /// `active_at`.
    before_start: Option<Duration>,
    /// The end and the length of the last gap.
    last: Option<(BootTime, Duration)>,
}

impl QuorumGaps {
    /// Sets the time since the host's former process was last active.
    pub(super) fn set_before_start(&mut self, time: Duration) {
        self.before_start = Some(time);
    }

    /// Takes the newest time of activity, and returns the gap to report. The start of a process is
    /// a gap of any length.
    pub(super) fn observe(
        &mut self,
        now: BootTime,
        active: Option<BootTime>,
        length_min: Duration,
    ) -> Option<QuorumGap> {
        if self.active_at.is_none() {
            self.before_start.get_or_insert_default();
        }

        let known = *self.active_at.get_or_insert(now);
        let earlier = self.before_start.unwrap_or_default();
        let is_starting = self.before_start.is_some();
        if let Some(active) = active.filter(|active| is_starting || *active > known) {
            if is_starting || active.since(known) > length_min {
                self.last = Some((active, active.since(known) + earlier));
            }
            self.active_at = Some(active);
            self.before_start = None;
        } else if is_starting || now.since(known) > length_min {
            return Some(QuorumGap {
                began: now.since(known) + earlier,
                ended: Duration::ZERO,
            });
        }

        let (until, length) = self
            .last
            .filter(|(until, _)| now.since(*until) < REPORTING_PERIOD)?;
        Some(QuorumGap {
            began: now.since(until) + length,
            ended: now.since(until),
        })
    }

    /// Returns the last time at which this process was active.
    pub(super) fn active_at(&self) -> Option<BootTime> {
        if self.before_start.is_some() {
            return None;
        }
        self.active_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_includes_the_time_before_the_start_and_no_election() {
        let mut gaps = QuorumGaps::default();
        gaps.set_before_start(Duration::from_secs(500));
        let mut at = |now: u64, active: Option<u64>| {
            let time = |second| BootTime(Duration::from_secs(second));
            let gap = gaps.observe(time(now), active.map(time), Duration::from_secs(3));
            gap.map(|gap| (gap.began.as_secs(), gap.ended.as_secs()))
        };
        assert_eq!(
            [at(10, None), at(12, None), at(15, Some(14))],
            [Some((500, 0)), Some((502, 0)), Some((505, 1))]
        );

        assert!(
            (16..90)
                .map(|now| at(now, Some(now)))
                .last()
                .unwrap()
                .is_none()
        );
        assert_eq!([at(91, Some(89)), at(92, Some(92))], [None, None]);
        assert_eq!(
            [at(100, Some(92)), at(121, Some(120))],
            [Some((8, 0)), Some((29, 1))]
        );
    }
}
