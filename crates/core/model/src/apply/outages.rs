//! Records outages.
//!
//! The leader proposes the records. They inform operators, and no failover decision depends on
//! them.

use super::Effect;
use crate::event::Event;
use crate::spec::ClusterSpec;
use crate::state::State;
use crate::state::outage::{CAUSE_LENGTH_MAX, OUTAGES_MAX, OUTAGES_WINDOW, Outage};
use std::sync::Arc;

impl State {
    /// Adds outages, except those of addresses that the specification lacks. An outage that
    /// overlaps the last record of its address and route only extends that one. So a repeated
    /// command changes nothing. A lasting outage gets its end in the same way. After a change, the
    /// oldest ended outages are dropped if they exceed the limits on age and number.
    pub(super) fn record_outages(&mut self, outages: &[Outage]) -> (Effect, Vec<Event>) {
        let mut events = Vec::new();
        for new in outages {
            if self
                .spec
                .as_ref()
                .is_none_or(|spec| spec.floating_ip(&new.ip).is_none())
            {
                continue;
            }

            let entries = Arc::make_mut(&mut self.outages.entries);
            let last = entries
                .iter_mut()
                .rfind(|known| known.is_of(&new.ip, new.route.as_ref()));
            let overlapped = last.filter(|last| last.ended.is_none_or(|ended| new.began < ended));
            let recorded = match overlapped {
                Some(last) if !brings_later_end(new, last) => continue,
                Some(last) => {
                    last.ended = new.ended;
                    last.clone()
                }
                None => {
                    let cause = new.cause.chars().take(CAUSE_LENGTH_MAX).collect();
                    let outage = Outage {
                        cause,
                        ..new.clone()
                    };
                    entries.push_back(outage.clone());
                    outage
                }
            };
            events.push(Event::OutageRecorded(recorded));
        }

        if events.is_empty() {
            return (Effect::Unchanged, events);
        }
        self.forget_old_outages();
        (Effect::Done, events)
    }

    fn forget_old_outages(&mut self) {
        let entries = Arc::make_mut(&mut self.outages.entries);
        let from = self.wall.minus(OUTAGES_WINDOW);
        loop {
            let ends = entries
                .iter()
                .enumerate()
                .filter_map(|(place, outage)| Some((outage.ended?, place)));
            let Some((ended, place)) = ends.min() else {
                return;
            };
            if ended >= from && entries.len() <= OUTAGES_MAX {
                return;
            }

            // The record is complete only since the end of the last outage that it dropped.
            entries.remove(place);
            self.outages.since = self.outages.since.max(ended);
        }
    }

    /// Ends the outages of the addresses that a specification no longer has.
    pub(super) fn end_outages_of_removed(&mut self, spec: &ClusterSpec) {
        for outage in Arc::make_mut(&mut self.outages.entries) {
            if outage.ended.is_none() && spec.floating_ip(&outage.ip).is_none() {
                outage.ended = Some(self.wall);
            }
        }
    }
}

/// Whether a report gives a recorded outage its first end, or a later one.
fn brings_later_end(report: &Outage, recorded: &Outage) -> bool {
    report
        .ended
        .is_some_and(|end| recorded.ended.is_none_or(|recorded_end| recorded_end < end))
}
