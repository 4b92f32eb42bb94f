//! Keeps the last message about each alarm true.
//!
//! The leader compares the active alarms with its last message about each. Followers keep a copy of
//! the alarms whose end is not reported yet, and hand that copy to each new leader. A former leader
//! hands over its own list. A new leader repeats an alarm only if its message may not have arrived.
//!
//! A message whose `part_of` is set goes only to programs, such as a JSON webhook. People get the
//! message that it names, which covers it.
//!
//! A *subject* identifies one problem, while the title of its alarm may change with the details.

#[cfg(test)]
mod tests;

use super::notification_text::{Notification, cleared};
use crate::peer::OpenAlarm;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::BootTime;

/// Minimum time that an alarm must be absent before its end is reported. When the details of an
/// alarm change, the controller clears it, and raises it again two leases later.
const ABSENCE_MIN: Duration = Duration::from_secs(15);
/// Factor on that time for an alarm of an earlier leader. A new leader needs time to collect its
/// evidence.
const NEW_LEADER_FACTOR: u32 = 3;
/// Minimum interval between messages that only update the details of an alarm.
const UPDATE_INTERVAL: Duration = Duration::from_secs(45);
/// An alarm flaps if the same title is due for the third time within this window.
const FLAPPING_WINDOW: Duration = Duration::from_hours(1);
/// Time without a change after which an alarm no longer flaps.
const STEADY_AFTER: Duration = Duration::from_mins(15);
/// Time before the message about an alarm's end in which the followers learn that it is due.
const COPY_MARGIN: Duration = Duration::from_secs(5);
/// Number of sent titles that are kept for each alarm.
const TITLES_MAX: usize = 16;

/// The tracker of a node, shared by its notifier and its peer server.
#[derive(Debug, Clone, Default)]
pub struct SharedAlarmTracker(Arc<Mutex<AlarmTracker>>);

impl SharedAlarmTracker {
    pub(crate) fn lock(&self) -> MutexGuard<'_, AlarmTracker> {
        self.0.lock()
    }
}

/// The messages that recipients have got about alarms, as far as this node knows.
#[derive(Debug, Default)]
pub(crate) struct AlarmTracker {
    /// The term in which this node leads, and its start.
    leading: Option<(u64, BootTime)>,
    /// The leader's record for each subject.
    records: BTreeMap<String, AlarmRecord>,
    /// A follower's copy of the open alarms.
    copy: Vec<OpenAlarm>,
    /// The term whose leader has sent the copy.
    copy_term: Option<u64>,
    /// The keys of the recent outages of which any leader's message has told.
    pub(crate) reported_outages: BTreeSet<String>,
}

/// The content of the last message about an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastMessage {
    /// The alarm is new, or another leader may have sent the last message.
    Unknown,
    Raised,
    /// The alarm comes and goes, so its repetitions are not reported.
    Flapping,
    Over {
        is_delivered: bool,
    },
}

#[derive(Debug)]
struct AlarmRecord {
    name: String,
    /// The alarm's title in the last message.
    title: String,
    last: LastMessage,
    /// Times and titles of the recent messages that raised the alarm.
    sent: VecDeque<(BootTime, String)>,
    /// The title at the last comparison; `None` if the alarm was absent.
    observed: Option<String>,
    /// Time at which `observed` last changed.
    changed: BootTime,
    /// Number of changes since the last message.
    changes: u32,
    /// Set while people have not got a message about this alarm, because another one covers it.
    part_of: Option<&'static str>,
    /// Whether the message about its end must wait.
    is_end_held: bool,
    /// Whether the last message raised the alarm, has reached every target, and stays the last one
    /// for [`COPY_MARGIN`].
    is_delivered: bool,
}

impl AlarmTracker {
    /// Sets the term in which this node leads. Returns whether it has changed.
    pub(crate) fn set_term(&mut self, term: Option<u64>, now: BootTime) -> bool {
        if self.term() == term {
            return false;
        }

        if self.leading.is_some() {
            self.copy = self.open_alarms();
            self.records.clear();
        }
        self.leading = term.map(|term| (term, now));
        self.copy_term = None;
        if let Some(term) = term {
            let copy = std::mem::take(&mut self.copy);
            self.exchange(term, copy);
        }
        true
    }

    fn term(&self) -> Option<u64> {
        self.leading.map(|(term, _)| term)
    }

    /// Compares the active alarms, by subject, with the last messages. Returns the messages to
    /// send, each with its subject, and records them as sent. A follower gets none.
    ///
    /// An ended alarm stays open until the caller reports the delivery of its end with
    /// `confirm_deliveries`.
    pub(super) fn compare(
        &mut self,
        active: &BTreeMap<String, Notification>,
        lease: Duration,
        now: BootTime,
    ) -> Vec<(String, Notification)> {
        let Some((_, elected)) = self.leading else {
            return Vec::new();
        };

        for (subject, alarm) in active {
            self.records
                .entry(subject.clone())
                .or_insert_with(|| AlarmRecord::new(&alarm.about, &alarm.title, now));
        }

        // Three leases outlast the gap in which the controller clears and raises a changed alarm.
        let absence_min = ABSENCE_MIN.max(3 * lease);
        let ending_causes = self.ending_causes(active, absence_min, now);

        let mut messages = Vec::new();
        for (subject, record) in &mut self.records {
            let alarm = active.get(subject);
            record.observe(alarm.map(|alarm| &alarm.title), now);
            // An inherited alarm may be absent only because this leader has no evidence yet.
            let judged_from = match record.last {
                LastMessage::Unknown => elected + NEW_LEADER_FACTOR * absence_min,
                _ => elected,
            };
            let is_too_early = now < judged_from;

            // If this leader is lost just after it has sent the end, no copy may call the alarm
            // delivered.
            let may_end_at = judged_from.max(record.changed + absence_min);
            if alarm.is_none() && now + COPY_MARGIN >= may_end_at {
                record.is_delivered = false;
            }

            let message = match alarm {
                Some(alarm) => {
                    // An alarm stays covered by a cause that has only just ended.
                    let former_cause = record
                        .part_of
                        .filter(|cause| ending_causes.contains(*cause));
                    let part_of = alarm.part_of.or(former_cause);
                    record.while_active(&alarm.clone().part_of(part_of), now)
                }
                None if is_too_early || record.is_end_held => None,
                None => record.while_absent(absence_min, now),
            };
            messages.extend(message.map(|message| (subject.clone(), message)));
        }

        // A closed record stays for a while, so that a return of its alarm counts as flapping.
        self.records
            .retain(|_, record| record.is_open() || now < record.changed + FLAPPING_WINDOW);
        messages
    }

    /// Returns the names of the alarms that had a message of their own, and have ended recently.
    ///
    /// The message about such a cause still covers its consequences, because those end later.
    fn ending_causes(
        &self,
        active: &BTreeMap<String, Notification>,
        absence_min: Duration,
        now: BootTime,
    ) -> BTreeSet<String> {
        let ending = self.records.iter().filter(|(subject, record)| {
            let has_own_message = record.part_of.is_none();
            let has_ended = !active.contains_key(*subject);
            let was_active_last_time = record.observed.is_some();
            let is_recent = was_active_last_time || now < record.changed + 2 * absence_min;
            has_own_message && has_ended && is_recent
        });
        ending.map(|(_, record)| record.name.clone()).collect()
    }

    /// Whether the last message about an alarm of this name raised it.
    pub(super) fn has_raised(&self, name: &str) -> bool {
        self.records.values().any(|it| {
            it.name == name && matches!(it.last, LastMessage::Raised | LastMessage::Flapping)
        })
    }

    /// Whether people have got this title as the last message with this subject.
    pub(super) fn has_sent(&self, subject: &str, title: &str) -> bool {
        self.records.get(subject).is_some_and(|record| {
            let is_raised = matches!(record.last, LastMessage::Raised | LastMessage::Flapping);
            is_raised && record.part_of.is_none() && record.title == title
        })
    }

    /// Selects the alarms whose end is not reported until the next call. `holds` gets an alarm's
    /// subject and name.
    pub(super) fn hold_ends(&mut self, holds_inherited: bool, holds: impl Fn(&str, &str) -> bool) {
        for (subject, record) in &mut self.records {
            let is_inherited = record.last == LastMessage::Unknown;
            record.is_end_held = (is_inherited && holds_inherited) || holds(subject, &record.name);
        }
    }

    /// Notes the messages that have reached every target. That closes an ended alarm.
    pub(super) fn confirm_deliveries(&mut self, has_reached_all: impl Fn(&str) -> bool) {
        for (subject, record) in &mut self.records {
            match &mut record.last {
                LastMessage::Over { is_delivered } => *is_delivered = has_reached_all(subject),
                LastMessage::Raised if record.observed.is_some() => {
                    record.is_delivered = has_reached_all(subject);
                }
                _ => {}
            }
        }
    }

    /// Returns the alarms to hand to the leader of this term; `None` until the end of this node's
    /// own term is set.
    pub(super) fn handover(&self, term: u64) -> Option<Vec<OpenAlarm>> {
        if self.leading.is_some() {
            return None;
        }

        // A copy from this term's leader has nothing that it lacks.
        if self.copy_term == Some(term) {
            return Some(Vec::new());
        }
        Some(self.copy.clone())
    }

    /// Takes over a follower's alarms, and returns all open ones. `None` unless this node leads in
    /// `term`.
    pub(crate) fn exchange(
        &mut self,
        term: u64,
        handover: Vec<OpenAlarm>,
    ) -> Option<Vec<OpenAlarm>> {
        let (_, elected) = self.leading.filter(|(own, _)| *own == term)?;
        for alarm in handover {
            let record = self.records.entry(alarm.subject);
            let record = record.or_insert_with(|| AlarmRecord {
                is_delivered: alarm.is_delivered,
                part_of: alarm.part_of,
                ..AlarmRecord::new(&alarm.name, &alarm.title, elected)
            });

            // An isolated leader's message may have arrived after this leader's.
            if alarm.is_ending
                || record.title != alarm.title
                || matches!(record.last, LastMessage::Over { .. })
            {
                record.last = LastMessage::Unknown;
                record.is_delivered = false;
            }
        }
        Some(self.open_alarms())
    }

    /// Stores the response of the leader of this term.
    pub(super) fn store_copy(&mut self, term: u64, alarms: Vec<OpenAlarm>) {
        if self.leading.is_none() {
            self.copy = alarms;
            self.copy_term = Some(term);
        }
    }

    fn open_alarms(&self) -> Vec<OpenAlarm> {
        let open = self.records.iter().filter(|(_, record)| record.is_open());
        open.map(|(subject, record)| OpenAlarm {
            subject: subject.clone(),
            name: record.name.clone(),
            title: record.title.clone(),
            is_ending: matches!(record.last, LastMessage::Over { .. }),
            is_delivered: record.is_delivered,
            part_of: record.part_of,
        })
        .collect()
    }
}

impl AlarmRecord {
    fn new(name: &str, title: &str, now: BootTime) -> Self {
        Self {
            name: name.to_owned(),
            title: title.to_owned(),
            last: LastMessage::Unknown,
            sent: VecDeque::new(),
            observed: None,
            changed: now,
            changes: 0,
            part_of: None,
            is_end_held: false,
            is_delivered: false,
        }
    }

    fn is_open(&self) -> bool {
        self.last != LastMessage::Over { is_delivered: true }
    }

    fn observe(&mut self, title: Option<&String>, now: BootTime) {
        if self.observed.as_ref() != title {
            self.observed = title.cloned();
            self.changed = now;
            self.changes = self.changes.saturating_add(1);
        }
    }

    /// Returns the kind of message that is due for an active alarm, if any.
    ///
    /// The record describes the last message, and `alarm` the present. Call `observe` first, so
    /// that the time of the last change is current.
    fn due_message(&self, alarm: &Notification, now: BootTime) -> Option<LastMessage> {
        let sent_with_same_title = || self.sent.iter().filter(|(_, title)| *title == alarm.title);
        let may_update = self
            .sent
            .back()
            .is_none_or(|(at, _)| now >= *at + UPDATE_INTERVAL);
        let is_steady = now >= self.changed + STEADY_AFTER;
        // After two recent messages with this title, the next would be the third.
        let flaps = sent_with_same_title()
            .filter(|(at, _)| now < *at + FLAPPING_WINDOW)
            .count()
            >= 2;

        let next = match self.last {
            // No other message covers the alarm any more, so people must get its own.
            LastMessage::Raised | LastMessage::Flapping
                if self.part_of.is_some() && alarm.part_of.is_none() =>
            {
                self.last
            }
            // The flapping has stopped with the alarm active, which the recipients must learn.
            LastMessage::Flapping if is_steady => LastMessage::Raised,
            // While the alarm flaps, only a title that was not sent before is worth a message.
            LastMessage::Flapping if may_update && sent_with_same_title().count() == 0 => {
                LastMessage::Flapping
            }
            LastMessage::Flapping => return None,
            // A raised alarm gets an update only for a new title, and not too often.
            LastMessage::Raised if !may_update || self.title == alarm.title => return None,
            // The alarm has a new title, or has returned after its end.
            LastMessage::Raised | LastMessage::Over { .. } if flaps => LastMessage::Flapping,
            // An alarm that may be news is always sent, as is a change that does not flap.
            LastMessage::Unknown | LastMessage::Raised | LastMessage::Over { .. } => {
                LastMessage::Raised
            }
        };

        Some(next)
    }

    /// Returns the message that is due for an active alarm, if any, and records it as sent.
    fn while_active(&mut self, alarm: &Notification, now: BootTime) -> Option<Notification> {
        // An earlier leader has sent this very message.
        if self.last == LastMessage::Unknown && self.is_delivered && self.title == alarm.title {
            self.last = LastMessage::Raised;
            self.sent.push_back((now, alarm.title.clone()));
        }

        let next = self.due_message(alarm, now)?;
        self.is_delivered = false;

        // People who know of an alarm also get its updates and its end.
        let is_known = self.part_of.is_none()
            && matches!(self.last, LastMessage::Raised | LastMessage::Flapping);
        self.part_of = if is_known { None } else { alarm.part_of };

        let mut message = alarm.clone().part_of(self.part_of);
        if next == LastMessage::Flapping {
            message.title = format!("Flapping: {}", alarm.title);
            message.text += "\n\
                 This alarm comes and goes. The next message follows when it has been steady for \
                 15 minutes.";
        } else if self.last == LastMessage::Flapping {
            message.text += &self.flapping_summary();
        }

        if self.sent.len() == TITLES_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((now, alarm.title.clone()));
        self.last = next;
        self.title.clone_from(&alarm.title);
        self.changes = 0;
        Some(message)
    }

    /// Returns the message about the alarm's end, once it has been absent for long enough.
    fn while_absent(&mut self, absence: Duration, now: BootTime) -> Option<Notification> {
        let wait = match self.last {
            LastMessage::Over { .. } => return None,
            LastMessage::Flapping => STEADY_AFTER,
            LastMessage::Raised | LastMessage::Unknown => absence,
        };
        if now < self.changed + wait {
            return None;
        }

        let mut message = cleared(&self.name, &self.title).part_of(self.part_of.take());
        if self.last == LastMessage::Flapping {
            message.text += &self.flapping_summary();
        }
        self.last = LastMessage::Over {
            is_delivered: false,
        };
        Some(message)
    }

    fn flapping_summary(&self) -> String {
        format!(
            "\nIt has been steady for 15 minutes. Changes since the last message: {}.",
            self.changes
        )
    }
}
