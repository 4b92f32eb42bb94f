//! Number and duration of outages.

use std::time::Duration;
use twinsite_model::BootTime;

/// Tracks the outages of one target, starting from its first response.
#[derive(Debug, Default)]
pub(super) struct Outages {
    has_answered: bool,
    since: Option<BootTime>,
    sum: Sum,
}

/// Totals over all outages.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sum {
    /// Number of outages that have ended.
    pub count: u32,
    /// Duration of the longest outage.
    pub longest: Duration,
    /// Total duration.
    pub together: Duration,
}

/// The start or end of an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// The target stopped responding.
    Began,
    /// The target responds again, after an outage of this length.
    Over(Duration),
}

impl Outages {
    /// Records whether the target responds now.
    pub(super) fn see(&mut self, now: BootTime, answers: bool) -> Option<Change> {
        self.has_answered |= answers;
        match (self.since, answers) {
            (None, false) if self.has_answered => {
                self.since = Some(now);
                Some(Change::Began)
            }
            (Some(since), true) => {
                let away = now.since(since);
                self.since = None;
                self.sum.count += 1;
                self.sum.longest = self.sum.longest.max(away);
                self.sum.together += away;
                Some(Change::Over(away))
            }
            _ => None,
        }
    }

    /// Ends the observation. An ongoing outage counts as lasting until now.
    pub(super) fn end(&mut self, now: BootTime) {
        if self.since.is_some() {
            self.see(now, true);
        }
    }

    /// Discards an ongoing outage, because the target's state is unknown.
    pub(super) fn forget(&mut self) {
        (self.since, self.has_answered) = (None, false);
    }

    /// Returns the totals of the outages that have ended.
    pub(super) const fn sum(&self) -> Sum {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_never_answered_was_not_away_and_what_is_forgotten_does_not_count() {
        let at = |seconds| BootTime::default() + Duration::from_secs(seconds);
        let mut outages = Outages::default();
        assert_eq!(outages.see(at(0), false), None);
        assert_eq!(outages.see(at(1), true), None);
        assert_eq!(outages.see(at(2), false), Some(Change::Began));
        assert_eq!(outages.see(at(5), true), Some(Change::Over(Duration::from_secs(3))));
        assert_eq!(outages.see(at(6), false), Some(Change::Began));
        outages.forget();
        assert_eq!(outages.see(at(90), false), None);
        assert_eq!(outages.see(at(99), true), None);
        outages.end(at(100));
        let once = Duration::from_secs(3);
        assert_eq!(outages.sum(), Sum { count: 1, longest: once, together: once });
        outages.see(at(101), false);
        outages.end(at(105));
        assert_eq!(outages.sum().longest, Duration::from_secs(4), "it lasted until the end");
    }
}
