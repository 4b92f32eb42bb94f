//! Each node reports a lost quorum itself, because there is no leader that could.

use super::notification_text::{self, Notification};
use super::problem_messages::{self, NO_QUORUM};
use std::time::Duration;
use twinsite_controller::wording::QuorumLossText;
use twinsite_model::BootTime;

/// Time that a node waits for its first quorum. The other hosts may start with it.
const START_DELAY: Duration = Duration::from_secs(30);
/// Minimum interval between messages about the same loss.
const UPDATE_INTERVAL: Duration = Duration::from_secs(45);

#[derive(Debug)]
pub(super) struct QuorumAlarm {
    started: BootTime,
    /// The time and the title of the last message, while the quorum is lost.
    sent: Option<(BootTime, String)>,
    /// Whether that message was not the first.
    is_update: bool,
    /// The last time without a quorum.
    last_loss: BootTime,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum QuorumMessage {
    Send(Notification),
    /// The end, for the targets that have got the alarm. A node that was only cut off has reached
    /// none.
    End(Notification),
}

impl QuorumAlarm {
    pub(super) const fn new(started: BootTime) -> Self {
        Self {
            started,
            sent: None,
            is_update: false,
            last_loss: started,
        }
    }

    pub(super) const fn is_raised(&self) -> bool {
        self.sent.is_some()
    }

    /// Whether the alarm's end must wait although the quorum is back. `is_down` comes from the
    /// record of outages, which a new leader needs `delay` to complete.
    pub(super) fn awaits_service(&self, is_down: bool, delay: Duration, now: BootTime) -> bool {
        is_down || now < self.last_loss + delay
    }

    /// Returns the message that is due, if any.
    ///
    /// `loss` is `None` while there is a quorum. `had_quorum`: this process has known one before.
    pub(super) fn next(
        &mut self,
        loss: Option<&QuorumLossText>,
        had_quorum: bool,
        now: BootTime,
    ) -> Option<QuorumMessage> {
        match loss {
            None => self.end("There is a quorum again."),
            Some(loss) if loss.is_only_cut_off => self.end("The other nodes have a quorum."),
            Some(loss) => self.raise(loss, had_quorum, now),
        }
    }

    /// Ends the alarm, and returns the message about that; `None` if no alarm was sent.
    fn end(&mut self, reason: &str) -> Option<QuorumMessage> {
        let (_, title) = self.sent.take()?;
        let text = format!("{reason} `twinsite status` shows any remaining problem.");
        let over = Notification {
            text,
            ..notification_text::cleared(NO_QUORUM, &title)
        };

        // `End` skips each target to which the last message was not delivered. If that message was
        // an update, such a target may still have got the original alarm. `Send` then tells all
        // targets.
        Some(if self.is_update {
            QuorumMessage::Send(over)
        } else {
            QuorumMessage::End(over)
        })
    }

    /// Returns the alarm or its update, if one is due, and records it as sent.
    fn raise(
        &mut self,
        loss: &QuorumLossText,
        had_quorum: bool,
        now: BootTime,
    ) -> Option<QuorumMessage> {
        self.last_loss = now;
        let alarm = problem_messages::of_quorum_loss(loss);
        let is_due = match &self.sent {
            Some((at, title)) => *title != alarm.title && now >= *at + UPDATE_INTERVAL,
            None => had_quorum || now >= self.started + START_DELAY,
        };
        if !is_due {
            return None;
        }

        self.is_update = self.sent.is_some();
        self.sent = Some((now, alarm.title.clone()));
        Some(QuorumMessage::Send(alarm))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_controller::wording::ProblemText;

    fn loss(is_only_cut_off: bool) -> QuorumLossText {
        let text = || "DOWN".to_owned();
        let problem = ProblemText {
            title: text(),
            effect: text(),
            remedy: text(),
            consequences: Vec::new(),
            runbook: text(),
        };
        QuorumLossText {
            headline: text(),
            problem,
            unserved: Vec::new(),
            is_only_cut_off,
        }
    }

    #[test]
    fn a_loss_is_one_message_and_a_start_or_a_cut_is_none() {
        let at = |second| BootTime(Duration::from_secs(second));
        let mut alarm = QuorumAlarm::new(at(0));
        assert_eq!(alarm.next(Some(&loss(false)), false, at(20)), None);
        assert_eq!(alarm.next(Some(&loss(true)), true, at(90)), None);
        assert!(matches!(
            alarm.next(Some(&loss(false)), true, at(100)),
            Some(QuorumMessage::Send(_))
        ));
        assert_eq!(alarm.next(Some(&loss(false)), true, at(900)), None);
        assert!(matches!(
            alarm.next(None, true, at(901)),
            Some(QuorumMessage::End(_))
        ));
        assert_eq!(alarm.next(None, true, at(902)), None);
    }

    #[test]
    fn the_end_waits_for_a_steady_quorum_and_for_service() {
        let at = |second| BootTime(Duration::from_secs(second));
        let delay = Duration::from_secs(9);
        let mut alarm = QuorumAlarm::new(at(0));
        alarm.next(Some(&loss(false)), true, at(100));
        alarm.next(Some(&loss(false)), true, at(108));
        assert!(alarm.awaits_service(false, delay, at(110)));
        assert!(alarm.awaits_service(true, delay, at(200)));
        assert!(!alarm.awaits_service(false, delay, at(200)));
    }
}
