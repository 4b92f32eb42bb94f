//! Selects and words notifications, and suppresses repeats.

use crate::tasks::alarm_text::{NodeNameLookup, consequence, describe_alarm};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_controller::{Alarm, Notice};
use twinsite_model::{BootTime, FloatingIpName, Operation, OperationKind, Outcome};
use twinsite_notify::NotificationUrgency;

/// Minimum interval between two notifications of a flapping alarm.
const AGAIN_AFTER: Duration = Duration::from_mins(15);

/// The content of a notification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notification {
    /// The severity.
    pub urgency: NotificationUrgency,
    /// Machine-readable topic.
    pub about: &'static str,
    /// One-line summary.
    pub title: String,
    /// The consequence, details and the remedy, on separate lines.
    pub text: String,
}

impl Notification {
    fn new(
        urgency: NotificationUrgency,
        about: &'static str,
        title: String,
        text: impl Into<String>,
    ) -> Self {
        Self { urgency, about, title, text: text.into() }
    }
}

/// Recently sent notifications, kept to suppress repeats.
#[derive(Debug, Default)]
pub struct NotificationHistory {
    /// Notified alarms, each with the time and whether it is still active.
    alarms: BTreeMap<Alarm, (BootTime, bool)>,
}

impl NotificationHistory {
    /// Returns the notification for a notice, if it needs one.
    pub fn notice(
        &mut self,
        now: BootTime,
        notice: &Notice,
        name: NodeNameLookup<'_>,
    ) -> Option<Notification> {
        match notice {
            Notice::Decided(decision) if is_automatic(decision.kind) => Some(Notification::new(
                NotificationUrgency::Note,
                "failover-begins",
                format!("{} moves to {}: {}", decision.ip, name(decision.target), decision.reason.as_str()),
                format!(
                    "Clients reconnect once the address has arrived.\n{}\nAnother message reports the end. Then repair the cause; `twinsite status` shows it.",
                    decision.evidence.join("\n")
                ),
            )),
            Notice::WouldHave(decision) => Some(Notification::new(
                NotificationUrgency::Note,
                "would-have-moved",
                format!("{} would have moved to {}", decision.ip, name(decision.target)),
                format!(
                    "Reason: {}. The move was not done because `observe_only` is set.\n{}\n`twinsite failover` moves it.",
                    decision.reason.as_str(),
                    decision.evidence.join("\n")
                ),
            )),
            Notice::Blocked { ip, reason, rules, unfit } => Some(Notification::new(
                NotificationUrgency::Alarm,
                "blocked-failover",
                format!("{ip} should move, but the move is blocked: {}", reason.as_str()),
                ["Users may have no service until it moves."]
                    .into_iter()
                    .chain(
                        rules
                            .iter()
                            .filter(|rule| !rule.satisfied && !rule.overridden)
                            .map(|rule| &*rule.detail),
                    )
                    .chain(unfit.iter().map(String::as_str))
                    .map(|line| format!("{line}\n"))
                    .chain(["`twinsite explain` shows what can be done.".to_owned()])
                    .collect::<String>(),
            )),
            Notice::AlarmRaised(alarm) => self.raised(now, alarm, name),
            Notice::AlarmCleared(alarm) => self.cleared(alarm, name),
            Notice::Decided(_) | Notice::NearlyMoved { .. } | Notice::LeadershipMoves { .. } => None,
        }
    }

    fn raised(&mut self, now: BootTime, alarm: &Alarm, name: NodeNameLookup<'_>) -> Option<Notification> {
        self.alarms.retain(|_, (at, is_on)| *is_on || now < *at + AGAIN_AFTER);
        if self.alarms.contains_key(alarm) {
            return None;
        }
        self.alarms.insert(alarm.clone(), (now, true));
        let (title, remedy) = describe_alarm(alarm, name);
        Some(Notification::new(
            NotificationUrgency::Alarm,
            alarm.as_str(),
            title,
            format!("{}\n{remedy}", consequence(alarm)),
        ))
    }

    fn cleared(&mut self, alarm: &Alarm, name: NodeNameLookup<'_>) -> Option<Notification> {
        let (_, is_on) = self.alarms.get_mut(alarm).filter(|(_, is_on)| *is_on)?;
        *is_on = false;
        Some(Notification::new(
            NotificationUrgency::Over,
            alarm.as_str(),
            format!("Over: {}", describe_alarm(alarm, name).0),
            "The alarm has cleared. No action is needed.",
        ))
    }
}

const fn is_automatic(kind: OperationKind) -> bool {
    matches!(kind, OperationKind::Failover | OperationKind::Failback | OperationKind::Forced)
}

/// Returns the notification for the end of a move. A planned move gets one only if its verification failed.
pub fn ended(
    ip: &FloatingIpName,
    operation: &Operation,
    outcome: Outcome,
    name: NodeNameLookup<'_>,
) -> Option<Notification> {
    let to = name(operation.target);
    let began = operation.steps.first().map(|step| step.started);
    let tenths = began.zip(operation.ended).map_or(0, |(from, (to, _))| to.0.saturating_sub(from.0) / 100);
    let took = humantime::format_duration(Duration::from_millis(tenths * 100));
    match outcome {
        Outcome::Verified if is_automatic(operation.kind) => Some(Notification::new(
            NotificationUrgency::Over,
            "failover-ended",
            format!("{ip} is at {to} after {took}"),
            "External probes reach the address there. `twinsite events` shows each step.",
        )),
        Outcome::Unverified => Some(Notification::new(
            NotificationUrgency::Alarm,
            "not-verified",
            format!("{ip} was moved to {to}, but does not respond to external probes"),
            "Users may not reach the service.\nSee the line `outside` in `twinsite status` for the probe results.",
        )),
        Outcome::Aborted if is_automatic(operation.kind) => Some(Notification::new(
            NotificationUrgency::Alarm,
            "aborted",
            format!("The move of {ip} to {to} was aborted"),
            "The address has not moved.\n`twinsite events` shows the reason, and `twinsite status` the present owner.",
        )),
        Outcome::Verified | Outcome::Aborted => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_controller::Decision;
    use twinsite_model::{NodeId, Reason};

    fn name(node: NodeId) -> String {
        format!("node-{node}")
    }

    fn at(minutes: u64) -> BootTime {
        BootTime::default() + Duration::from_mins(minutes)
    }

    #[test]
    fn notifications_of_a_flapping_alarm_are_throttled() {
        let mut notification_history = NotificationHistory::default();
        let alarm = Alarm::NoStandby { ip: "public".parse().unwrap() };
        let (raised, cleared) = (Notice::AlarmRaised(alarm.clone()), Notice::AlarmCleared(alarm));
        let mut notify = |minutes, notice: &Notice| {
            notification_history.notice(at(minutes), notice, &name).map(|notification| notification.urgency)
        };
        assert_eq!(notify(0, &raised), Some(NotificationUrgency::Alarm));
        assert_eq!(notify(0, &raised), None, "a new leader may raise it again");
        assert_eq!(notify(1, &cleared), Some(NotificationUrgency::Over));
        assert_eq!((notify(2, &raised), notify(3, &cleared)), (None, None));
        assert_eq!(notify(20, &raised), Some(NotificationUrgency::Alarm));
    }

    #[test]
    fn only_unplanned_moves_are_notified() {
        let mut notification_history = NotificationHistory::default();
        let mut notify = |kind| {
            let decision = Decision {
                ip: "public".parse().unwrap(),
                kind,
                reason: Reason::OwnerSilent,
                from: None,
                target: NodeId(3),
                evidence: vec!["node 1 was silent for 3 s".to_owned()],
            };
            notification_history.notice(at(0), &Notice::Decided(decision), &name)
        };
        let failover = notify(OperationKind::Failover).unwrap();
        assert_eq!(failover.title, "public moves to node-3: owner-silent");
        assert!(failover.text.contains("silent for 3 s"));
        assert_eq!(notify(OperationKind::Switchover), None);
    }
}
