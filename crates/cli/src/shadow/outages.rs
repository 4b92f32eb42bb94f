//! How often and how long something was away.

use std::time::Duration;
use twinsite_model::BootTime;

/// Times in which something did not answer. They are counted from its first answer on.
#[derive(Debug, Default)]
pub(super) struct Outages {
    has_answered: bool,
    since: Option<BootTime>,
    sum: Sum,
}

/// All of them.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sum {
    /// How many have ended.
    pub count: u32,
    /// The longest.
    pub longest: Duration,
    /// Together.
    pub together: Duration,
}

/// What is new.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// It does not answer any more.
    Began,
    /// It answers again, after so long.
    Over(Duration),
}

impl Outages {
    /// Whether it answers now.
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

    /// Nobody looks any longer: what is under way has lasted until now.
    pub(super) fn end(&mut self, now: BootTime) {
        if self.since.is_some() {
            self.see(now, true);
        }
    }

    /// What is under way is not to be counted: nobody knows how it is.
    pub(super) fn forget(&mut self) {
        (self.since, self.has_answered) = (None, false);
    }

    /// Those that have ended.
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
