//! Rise and fall: the number of consecutive probe results that changes the health status.

/// Counts consecutive probe results of one upstream.
#[derive(Debug, Clone, Default)]
pub(crate) struct RiseFallCounter {
    healthy: Option<bool>,
    streak: u32,
    streak_good: bool,
}

impl RiseFallCounter {
    /// Creates a counter that starts with a status.
    pub(crate) fn starting_at(healthy: Option<bool>) -> Self {
        Self {
            healthy,
            ..Self::default()
        }
    }

    /// Records a probe result and returns whether the status changed. An opposite result restarts
    /// the streak, so that interleaved results never add up.
    pub(crate) fn record(&mut self, good: bool, rise: u32, fall: u32) -> bool {
        if self.streak_good == good {
            self.streak = self.streak.saturating_add(1);
        } else {
            self.streak_good = good;
            self.streak = 1;
        }
        let needed = if good { rise } else { fall };
        let changes = self.healthy != Some(good) && self.streak >= needed;
        if changes {
            self.healthy = Some(good);
        }
        changes
    }

    /// Returns the status; `None` until the first threshold is reached.
    pub(crate) fn healthy(&self) -> Option<bool> {
        self.healthy
    }

    /// Whether the status is unknown or contradicts the last result. Probes then run more often.
    pub(crate) fn in_doubt(&self) -> bool {
        self.healthy != Some(self.streak_good)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_results_change_the_status() {
        let mut judge = RiseFallCounter::default();
        assert!(judge.in_doubt());
        assert!(!judge.record(true, 2, 3));
        assert_eq!(judge.healthy(), None);
        assert!(judge.record(true, 2, 3));
        assert_eq!(judge.healthy(), Some(true));

        for _ in 0..10 {
            assert!(!judge.record(false, 2, 3));
            assert!(!judge.record(false, 2, 3));
            assert!(judge.in_doubt());
            assert!(!judge.record(true, 2, 3));
            assert!(!judge.in_doubt());
        }

        assert!(!judge.record(false, 2, 3));
        assert!(!judge.record(false, 2, 3));
        assert!(judge.record(false, 2, 3));
        assert_eq!(judge.healthy(), Some(false));
        assert!(!judge.record(false, 2, 3), "told once");
    }

    #[test]
    fn the_first_status_can_be_unhealthy() {
        let mut judge = RiseFallCounter::default();
        assert!(!judge.record(false, 1, 2));
        assert!(judge.record(false, 1, 2));
        assert_eq!(judge.healthy(), Some(false));
    }
}
