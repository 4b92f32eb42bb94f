//! Number and duration of outages.

use std::time::Duration;
use twinsite_model::BootTime;

/// Tracks the outages of one target, starting from its first response.
#[derive(Debug, Default)]
pub(super) struct OutageTracker {
    has_answered: bool,
    since: Option<BootTime>,
    sum: OutageTotals,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct OutageTotals {
    /// Number of outages that have ended.
    pub count: u32,
    pub longest: Duration,
    pub together: Duration,
}

/// The start or end of an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutageEvent {
    /// The target stopped responding.
    Began,
    /// The target responds again, after an outage of this length.
    Over(Duration),
}

impl OutageTracker {
    /// Records whether the target responds now.
    pub(super) fn observe(&mut self, now: BootTime, answers: bool) -> Option<OutageEvent> {
        self.has_answered |= answers;
        match (self.since, answers) {
            (None, false) if self.has_answered => {
                self.since = Some(now);
                Some(OutageEvent::Began)
            }
            (Some(since), true) => {
                let away = now.since(since);
                self.since = None;
                self.sum.count += 1;
                self.sum.longest = self.sum.longest.max(away);
                self.sum.together += away;
                Some(OutageEvent::Over(away))
            }
            _ => None,
        }
    }

    /// Ends the observation. An ongoing outage counts as lasting until now.
    pub(super) fn end(&mut self, now: BootTime) {
        if self.since.is_some() {
            self.observe(now, true);
        }
    }

    /// Discards an ongoing outage, because the target's state is unknown.
    pub(super) fn forget(&mut self) {
        self.since = None;
        self.has_answered = false;
    }

    /// Returns the totals of the outages that have ended.
    pub(super) const fn sum(&self) -> OutageTotals {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outages_count_after_the_first_response_unless_discarded() {
        let at = |seconds| BootTime::default() + Duration::from_secs(seconds);
        let mut outages = OutageTracker::default();
        assert_eq!(outages.observe(at(0), false), None);
        assert_eq!(outages.observe(at(1), true), None);
        assert_eq!(outages.observe(at(2), false), Some(OutageEvent::Began));
        assert_eq!(
            outages.observe(at(5), true),
            Some(OutageEvent::Over(Duration::from_secs(3)))
        );
        assert_eq!(outages.observe(at(6), false), Some(OutageEvent::Began));

        outages.forget();
        assert_eq!(outages.observe(at(90), false), None);
        assert_eq!(outages.observe(at(99), true), None);

        outages.end(at(100));
        let once = Duration::from_secs(3);
        assert_eq!(
            outages.sum(),
            OutageTotals {
                count: 1,
                longest: once,
                together: once
            }
        );

        outages.observe(at(101), false);
        outages.end(at(105));
        assert_eq!(
            outages.sum().longest,
            Duration::from_secs(4),
            "it lasted until the end"
        );
    }
}
