//! The schedule of active and future faults.

use crate::clock::ScaledInstant;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use twinsite_model::spec::HumanDuration;
use twinsite_provider_faults::faults::{ApiFault, ScheduledApiFault};

/// Maximum number of scheduled faults.
const FAULTS_MAX: usize = 2_000;

#[derive(Debug)]
struct ScheduleEntry {
    number: u64,
    fault: ScheduledApiFault,
    from: ScaledInstant,
    until: Option<ScaledInstant>,
}

impl ScheduleEntry {
    fn is_on(&self, now: ScaledInstant) -> bool {
        self.from <= now && !self.is_over(now)
    }

    fn is_over(&self, now: ScaledInstant) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

/// A scheduled fault, for display.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiFaultView {
    /// The number used to clear the fault.
    pub number: u64,
    /// The fault in command-line syntax.
    pub what: String,
    /// Time until it begins, on the simulator's clock; `None` if it is active.
    pub begins_in: Option<HumanDuration>,
    /// Time until it ends; `None` if it lasts until cleared.
    pub ends_in: Option<HumanDuration>,
}

/// All active and future faults.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    noted: Vec<ScheduleEntry>,
    numbers: u64,
}

impl Schedule {
    /// Adds a fault and returns its number, or `None` if the schedule is full.
    pub(crate) fn add(&mut self, fault: ScheduledApiFault, now: ScaledInstant) -> Option<u64> {
        if self.noted.len() >= FAULTS_MAX {
            return None;
        }

        let from = now.after(fault.after.map_or(Duration::ZERO, |after| after.0));
        let until = fault.lasts.map(|lasts| from.after(lasts.0));
        self.numbers += 1;
        self.noted.push(ScheduleEntry {
            number: self.numbers,
            fault,
            from,
            until,
        });
        Some(self.numbers)
    }

    /// Clears one fault, or all. Returns the number of faults cleared.
    pub(crate) fn end(&mut self, number: Option<u64>) -> usize {
        let before = self.noted.len();
        self.noted
            .retain(|noted| number.is_some_and(|number| number != noted.number));
        before - self.noted.len()
    }

    /// Returns the active faults, newest first.
    pub(crate) fn now(&self, now: ScaledInstant) -> impl Iterator<Item = &ApiFault> {
        self.noted
            .iter()
            .rev()
            .filter(move |noted| noted.is_on(now))
            .map(|noted| &noted.fault.kind)
    }

    /// Drops expired faults, then removes and returns the one-shot faults that are due.
    pub(crate) fn due(&mut self, now: ScaledInstant) -> Vec<ApiFault> {
        self.noted.retain(|noted| !noted.is_over(now));
        let is_due = |noted: &mut ScheduleEntry| {
            noted.from <= now && matches!(noted.fault.kind, ApiFault::MoveByHand { .. })
        };
        self.noted
            .extract_if(.., is_due)
            .map(|noted| noted.fault.kind)
            .collect()
    }

    /// Returns the next time at which a fault begins or ends.
    pub(crate) fn changes(&self, now: ScaledInstant) -> Option<ScaledInstant> {
        let times = self
            .noted
            .iter()
            .flat_map(|noted| [Some(noted.from), noted.until]);
        times.flatten().filter(|time| *time > now).min()
    }

    /// Returns the faults for display.
    pub(crate) fn view(&self, now: ScaledInstant) -> Vec<ApiFaultView> {
        // Round up to whole seconds for display.
        let left = |until: ScaledInstant| {
            let left = now.until(until);
            HumanDuration(Duration::from_secs(
                left.as_secs() + u64::from(left.subsec_nanos() > 0),
            ))
        };
        let view = |noted: &ScheduleEntry| ApiFaultView {
            number: noted.number,
            what: ScheduledApiFault::now(noted.fault.kind.clone()).to_string(),
            begins_in: (noted.from > now).then(|| left(noted.from)),
            ends_in: noted.until.map(left),
        };

        self.noted
            .iter()
            .filter(|noted| !noted.is_over(now))
            .map(view)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> ScaledInstant {
        ScaledInstant::default().after(Duration::from_secs(seconds))
    }

    fn parse_fault(line: &str) -> ScheduledApiFault {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        ScheduledApiFault::from_words(&words[0], &words[1..]).unwrap()
    }

    #[test]
    fn a_fault_begins_and_ends_on_schedule() {
        let mut schedule = Schedule::default();
        assert_eq!(
            schedule.add(parse_fault("down after=5m for=10m"), at(0)),
            Some(1)
        );

        let is_down = |schedule: &Schedule, seconds| schedule.now(at(seconds)).next().is_some();
        assert!(!is_down(&schedule, 299) && is_down(&schedule, 300) && is_down(&schedule, 899));
        assert!(!is_down(&schedule, 900));
        assert_eq!(schedule.changes(at(0)), Some(at(300)));
        assert_eq!(schedule.changes(at(300)), Some(at(900)));

        let view = &schedule.view(at(60))[0];
        assert_eq!(
            (view.what.as_str(), view.begins_in),
            ("down", Some(HumanDuration(Duration::from_mins(4))))
        );
        assert!(schedule.due(at(900)).is_empty());
        assert!(schedule.view(at(900)).is_empty(), "it is forgotten");
    }

    #[test]
    fn one_or_all_faults_are_cleared() {
        let mut schedule = Schedule::default();
        for _ in 0..3 {
            schedule.add(parse_fault("down"), at(0));
        }
        assert_eq!(
            (
                schedule.end(Some(2)),
                schedule.end(Some(2)),
                schedule.end(None)
            ),
            (1, 0, 2)
        );
    }

    #[test]
    fn a_one_shot_fault_fires_once() {
        let mut schedule = Schedule::default();
        schedule.add(
            parse_fault("move-by-hand address=198.51.100.7 after=1m"),
            at(0),
        );
        assert!(schedule.due(at(59)).is_empty());
        assert_eq!(
            (schedule.due(at(60)).len(), schedule.due(at(61)).len()),
            (1, 0)
        );
    }
}
