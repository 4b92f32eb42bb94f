//! Raises an alarm when its condition has lasted, and clears the alarm when the condition ends.

use crate::feedback::notice::{Alarm, Notice};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::BootTime;

/// The alarms of one term.
#[derive(Debug, Clone, Default)]
pub(crate) struct AlarmState {
    pub(crate) raised: BTreeSet<Alarm>,
    /// The start of each condition that holds, whether its alarm is raised or not.
    pub(crate) condition_since: BTreeMap<Alarm, BootTime>,
    /// Time of the last update.
    pub(crate) evaluated_at: Option<BootTime>,
}

impl AlarmState {
    /// Takes the conditions that hold now, and returns a notice for each cleared or raised alarm.
    /// `inherited` has the names of the last leader's alarms, which need no further delay.
    pub(crate) fn update(
        &mut self,
        now: BootTime,
        conditions: BTreeSet<Alarm>,
        delay: Duration,
        inherited: &BTreeMap<&'static str, u32>,
    ) -> Vec<Notice> {
        self.evaluated_at = Some(now);

        let is_steady = conditions == self.raised && conditions.len() == self.condition_since.len();
        if is_steady {
            return Vec::new();
        }

        self.condition_since
            .retain(|alarm, _| conditions.contains(alarm));
        let ended = self
            .raised
            .extract_if(.., |alarm| !conditions.contains(alarm));
        let mut notices: Vec<_> = ended.map(Notice::AlarmCleared).collect();

        for alarm in conditions {
            let since = *self.condition_since.entry(alarm.clone()).or_insert(now);
            let has_lasted = now >= since + delay || inherited.contains_key(alarm.as_str());
            if has_lasted && self.raised.insert(alarm.clone()) {
                notices.push(Notice::AlarmRaised(alarm));
            }
        }

        notices
    }
}
