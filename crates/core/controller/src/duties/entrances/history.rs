//! Adds up the times in which a second entrance has failed its clients. A fault that comes and goes
//! then closes the entrance too.

use std::time::Duration;
use twinsite_model::{BootTime, NodeId};

/// The result of one comparison with the first entrance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Sound,
    Worse,
    /// The entrance's node has not reported since this time.
    Silent {
        since: BootTime,
    },
}

/// The recent conditions of one second entrance.
#[derive(Debug, Clone, Copy)]
pub(super) struct History {
    /// The entrance's node, once it is known. Its replacement inherits none of its trouble.
    pub(super) node: Option<NodeId>,
    condition: Condition,
    changed_at: BootTime,
    judged_at: BootTime,
    /// Total time of the deficits and silences since the entrance was last sound for long.
    pub(super) trouble: Duration,
    /// Whether that time includes a silence that has ended.
    pub(super) has_returned: bool,
    /// Whether the last deficit would be invisible at a closed entrance.
    pub(super) needs_open_entrance: bool,
}

impl History {
    pub(super) const fn new(now: BootTime, node: Option<NodeId>) -> Self {
        Self {
            node,
            condition: Condition::Sound,
            changed_at: now,
            judged_at: now,
            trouble: Duration::ZERO,
            has_returned: false,
            needs_open_entrance: false,
        }
    }

    /// Records a comparison. A trouble of `long_delay` closes the entrance, and a sound period of
    /// that length ends the trouble.
    pub(super) fn record(&mut self, now: BootTime, condition: Condition, long_delay: Duration) {
        match (self.condition, condition) {
            (Condition::Sound, _) | (Condition::Silent { .. }, Condition::Silent { .. }) => {}
            (Condition::Worse, _) => self.trouble += now.since(self.judged_at),
            // A single silence, such as a reboot, must not close the entrance after its end.
            (Condition::Silent { since }, _) => {
                self.trouble += now.since(since).min(long_delay / 2);
                self.has_returned = true;
            }
        }

        if condition != self.condition {
            self.condition = condition;
            self.changed_at = now;
        }
        self.judged_at = now;

        if self.sound_for().is_some_and(|time| time >= long_delay) {
            self.trouble = Duration::ZERO;
            self.has_returned = false;
        }
    }

    /// Returns the time for which every comparison has found the entrance sound.
    pub(super) fn sound_for(&self) -> Option<Duration> {
        let is_sound = self.condition == Condition::Sound;
        is_sound.then(|| self.judged_at.since(self.changed_at))
    }
}
