//! The messages that wait for one target, and the schedule of their attempts.

use crate::error::DeliveryError;
use crate::message::{Message, NotificationUrgency};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of waiting events. Further ones are dropped.
const EVENTS_MAX: usize = 100;
/// Time after which an undelivered event is dropped.
const EVENT_LIFETIME: Duration = Duration::from_mins(45);
/// Time after which the undelivered end of an alarm is dropped. An active alarm is never dropped.
const OVER_LIFETIME: Duration = Duration::from_hours(24);
/// Pauses after consecutive temporary failures. The last one repeats, so a repaired target is soon
/// up to date.
const PAUSES: [Duration; 3] = [
    Duration::from_secs(2),
    Duration::from_secs(10),
    Duration::from_secs(30),
];
/// Shortest and longest pause before a rejected message about an alarm is sent again.
const REJECTED_PAUSE_MIN: Duration = Duration::from_secs(30);
const REJECTED_PAUSE_MAX: Duration = Duration::from_hours(1);

#[derive(Debug)]
struct WaitingMessage {
    message: Arc<Message>,
    /// The alarm that the message is about; `None` for an event.
    subject: Option<String>,
    queued: Instant,
    not_before: Instant,
}

impl WaitingMessage {
    fn is_expired(&self, now: Instant) -> bool {
        match self.subject {
            None => now >= self.queued + EVENT_LIFETIME,
            Some(_) => {
                self.message.urgency == NotificationUrgency::Over
                    && now >= self.queued + OVER_LIFETIME
            }
        }
    }
}

/// Events in their order, and the newest message about each alarm.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    waiting: Vec<WaitingMessage>,
    /// Number of consecutive temporary failures.
    failures: usize,
    paused_until: Option<Instant>,
}

impl Outbox {
    /// Queues a message, in place of an older one with the same subject. Returns false if the queue
    /// is full.
    pub(crate) fn push(&mut self, subject: Option<&str>, message: Message, now: Instant) -> bool {
        if subject.is_some() {
            self.waiting
                .retain(|waiting| waiting.subject.as_deref() != subject);
        } else if self
            .waiting
            .iter()
            .filter(|waiting| waiting.subject.is_none())
            .count()
            >= EVENTS_MAX
        {
            return false;
        }

        let message = Arc::new(message);
        let subject = subject.map(str::to_owned);
        self.waiting.push(WaitingMessage {
            message,
            subject,
            queued: now,
            not_before: now,
        });
        true
    }

    pub(crate) fn contains(&self, subject: &str) -> bool {
        self.waiting
            .iter()
            .any(|waiting| waiting.subject.as_deref() == Some(subject))
    }

    /// Drops the waiting message about an alarm. Returns whether there was one.
    pub(crate) fn withdraw(&mut self, subject: &str) -> bool {
        self.waiting
            .extract_if(.., |waiting| waiting.subject.as_deref() == Some(subject))
            .count()
            > 0
    }

    pub(crate) fn withdraw_alarms(&mut self) {
        self.waiting.retain(|waiting| waiting.subject.is_none());
    }

    /// Returns the message to send now, or else the time at which one is due.
    pub(crate) fn next(&self, now: Instant) -> Result<Arc<Message>, Option<Instant>> {
        let due =
            |waiting: &WaitingMessage| waiting.not_before.max(self.paused_until.unwrap_or(now));
        let ready = self.waiting.iter().find(|waiting| due(waiting) <= now);
        ready
            .map(|waiting| Arc::clone(&waiting.message))
            .ok_or_else(|| self.waiting.iter().map(due).min())
    }

    /// Records the result of an attempt. Returns the number of messages that are dropped as a
    /// consequence.
    pub(crate) fn complete(
        &mut self,
        message: &Arc<Message>,
        error: Option<&DeliveryError>,
        now: Instant,
    ) -> usize {
        let Some(error) = error else {
            self.failures = 0;
            self.waiting
                .retain(|waiting| !Arc::ptr_eq(&waiting.message, message));
            return 0;
        };

        if error.retryable() {
            self.paused_until = Some(now + PAUSES[self.failures.min(PAUSES.len() - 1)]);
            self.failures += 1;
        }

        let before = self.waiting.len();
        // The message may have been replaced during the attempt.
        if let Some(index) = self
            .waiting
            .iter()
            .position(|waiting| Arc::ptr_eq(&waiting.message, message))
        {
            let failed = &mut self.waiting[index];
            let subject = failed.subject.clone();
            if error.retryable() {
                // The fault may lie in this message, so other subjects go first. Events keep their
                // order.
                self.waiting
                    .sort_by_key(|waiting| waiting.subject == subject);
            } else if subject.is_some() {
                // An operator may correct the secret or the receiver.
                failed.not_before =
                    now + (now - failed.queued).clamp(REJECTED_PAUSE_MIN, REJECTED_PAUSE_MAX);
            } else {
                self.waiting.remove(index);
            }
        }
        self.waiting.retain(|waiting| !waiting.is_expired(now));
        before - self.waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use NotificationUrgency::{Alarm, Note, Over};

    struct Fixture {
        outbox: Outbox,
        now: Instant,
        dropped: usize,
    }

    impl Fixture {
        fn with(messages: &[(Option<&str>, NotificationUrgency, &str)]) -> Self {
            let mut fixture = Self {
                outbox: Outbox::default(),
                now: Instant::now(),
                dropped: 0,
            };
            for (subject, urgency, title) in messages {
                assert!(fixture.push(*subject, *urgency, title));
            }
            fixture
        }

        fn push(
            &mut self,
            subject: Option<&str>,
            urgency: NotificationUrgency,
            title: &str,
        ) -> bool {
            self.outbox.push(
                subject,
                Message {
                    urgency,
                    title: title.to_owned(),
                    ..Message::example()
                },
                self.now,
            )
        }

        /// Runs the attempts of this many seconds. Returns the delivered titles.
        fn run(
            &mut self,
            seconds: u64,
            error_for: impl Fn(&str) -> Option<DeliveryError>,
        ) -> Vec<String> {
            let end = self.now + Duration::from_secs(seconds);
            let mut delivered = Vec::new();
            loop {
                match self.outbox.next(self.now) {
                    Ok(message) => {
                        let error = error_for(&message.title);
                        self.dropped += self.outbox.complete(&message, error.as_ref(), self.now);
                        delivered.extend(error.is_none().then(|| message.title.clone()));
                    }
                    Err(Some(due)) if due <= end => self.now = due,
                    Err(_) => break,
                }
            }
            self.now = end;
            delivered
        }
    }

    fn outage() -> DeliveryError {
        DeliveryError::Later("503".to_owned())
    }

    #[test]
    fn an_active_alarm_arrives_soon_after_any_outage() {
        let mut fixture = Fixture::with(&[
            (None, Note, "moves"),
            (Some("a"), Alarm, "a"),
            (Some("b"), Over, "b is over"),
        ]);
        fixture.run(48 * 3_600, |_| Some(outage()));
        assert_eq!(fixture.run(30, |_| None), ["a"]);
        assert_eq!((fixture.dropped, fixture.outbox.contains("a")), (2, false));
    }

    #[test]
    fn a_newer_message_about_an_alarm_replaces_the_waiting_one() {
        let mut fixture = Fixture::with(&[(Some("a"), Over, "a is over")]);
        let in_flight = fixture.outbox.next(fixture.now).unwrap();
        fixture.push(Some("a"), Alarm, "a");
        fixture
            .outbox
            .complete(&in_flight, Some(&outage()), fixture.now);
        assert_eq!(fixture.run(60, |_| None), ["a"]);
    }

    #[test]
    fn a_failing_message_blocks_no_alarm_and_events_stay_ordered() {
        let mut fixture = Fixture::with(&[
            (None, Note, "moves"),
            (None, Over, "moved"),
            (Some("a"), Alarm, "a"),
        ]);
        assert_eq!(
            fixture.run(60, |title| (title == "moves").then(outage)),
            ["a"]
        );
        assert_eq!(fixture.run(30, |_| None), ["moves", "moved"]);
    }

    #[test]
    fn a_rejected_alarm_is_repeated_and_a_rejected_event_dropped() {
        let mut fixture = Fixture::with(&[(None, Note, "moves"), (Some("a"), Alarm, "a")]);
        fixture.run(10, |_| {
            Some(DeliveryError::Refused("status 404".to_owned()))
        });
        assert_eq!(
            (fixture.run(30, |_| None), fixture.dropped),
            (vec!["a".to_owned()], 1)
        );
    }

    #[test]
    fn a_full_queue_takes_alarms_and_withdrawal_keeps_events() {
        let mut fixture = Fixture::with(&[(None, Note, "moves"); EVENTS_MAX]);
        assert!(!fixture.push(None, Note, "moves") && fixture.push(Some("a"), Alarm, "a"));
        fixture.outbox.withdraw_alarms();
        assert_eq!(fixture.run(0, |_| None), ["moves"; EVENTS_MAX]);
    }
}
