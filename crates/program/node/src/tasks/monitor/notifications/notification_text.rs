//! Selects and words notifications.

use twinsite_api::convert::outage_to_pb;
use twinsite_api::view::outage_length;
use twinsite_controller::wording::{NodeNameLookup, consequence, describe_alarm};
use twinsite_controller::{Alarm, Drift, Notice};
use twinsite_model::{Operation, OperationKind, Outcome, Reason, State, Trial, TrialOutcome};
use twinsite_notify::NotificationUrgency;

/// The content of a notification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notification {
    /// The severity.
    pub urgency: NotificationUrgency,
    /// Machine-readable topic.
    pub about: String,
    /// One-line summary.
    pub title: String,
    /// The consequence, details and the remedy, on separate lines.
    pub text: String,
    /// The topic (`about`) of a message that covers this one for people. If set, only programs get
    /// this message, such as a JSON webhook.
    pub part_of: Option<&'static str>,
}

/// The name of the alarm about missing hosts.
pub(super) const HOSTS_MISSING: &str = "redundancy-lost";

impl Notification {
    pub(super) fn new(
        urgency: NotificationUrgency,
        about: &str,
        title: String,
        text: impl Into<String>,
    ) -> Self {
        Self {
            urgency,
            about: about.to_owned(),
            title,
            text: text.into(),
            part_of: None,
        }
    }

    /// Adds the cluster's headline, unless the message has it already.
    #[must_use]
    pub fn with_headline(mut self, headline: &str) -> Self {
        if self.title != headline && !self.text.contains(headline) {
            self.text += &format!("\nOverall: {headline}.");
        }
        self
    }

    pub(super) const fn part_of(mut self, subject: Option<&'static str>) -> Self {
        self.part_of = subject;
        self
    }
}

/// Returns the notification for a notice, if it needs one.
///
/// A planned move, a nearly expired lease and a transfer of the leadership need none.
pub fn of_notice(notice: &Notice, name: NodeNameLookup<'_>) -> Option<Notification> {
    match notice {
        // Only programs get the start of a move. For people, the message about its end covers it.
        Notice::Decided(decision) if is_automatic(decision.kind, decision.reason) => Some(
            Notification::new(
                NotificationUrgency::Note,
                "failover-begins",
                format!(
                    "{} moves to {}: {}",
                    decision.ip,
                    name(decision.target),
                    decision.reason.as_str()
                ),
                format!(
                    "Clients reconnect once the address has arrived.\n\
                     {}\n\
                     Another message reports the end. {}",
                    decision.evidence.join("\n"),
                    next_step(decision.kind)
                ),
            )
            .part_of(Some("failover-ended")),
        ),
        Notice::WouldHave(decision) => Some(Notification::new(
            NotificationUrgency::Note,
            "would-have-moved",
            format!(
                "{} would have moved to {}",
                decision.ip,
                name(decision.target)
            ),
            format!(
                "Reason: {}. The move was not done because `observe_only` is set.\n\
                 {}\n\
                 `twinsite failover` moves it.",
                decision.reason.as_str(),
                decision.evidence.join("\n")
            ),
        )),
        Notice::Blocked {
            ip,
            reason,
            rules,
            unfit,
        } => {
            let failed = rules
                .iter()
                .filter(|rule| !rule.satisfied && !rule.overridden);
            let mut lines = vec!["Users may have no service until it moves."];
            lines.extend(failed.map(|rule| &*rule.detail));
            lines.extend(unfit.iter().map(String::as_str));
            lines.push("`twinsite explain` shows what can be done.");

            Some(Notification::new(
                NotificationUrgency::Alarm,
                "blocked-failover",
                format!(
                    "{ip} should move, but the move is blocked: {}",
                    reason.as_str()
                ),
                lines.join("\n"),
            ))
        }
        Notice::AlarmRaised(alarm) => Some(raised(alarm, name)),
        Notice::AlarmCleared(alarm) => {
            Some(cleared(alarm.as_str(), &describe_alarm(alarm, name).0))
        }
        Notice::Decided(_) | Notice::NearlyMoved { .. } | Notice::LeadershipMoves { .. } => None,
    }
}

/// Returns the notification for an active alarm.
pub(super) fn raised(alarm: &Alarm, name: NodeNameLookup<'_>) -> Notification {
    let (title, remedy) = describe_alarm(alarm, name);
    Notification::new(
        NotificationUrgency::Alarm,
        alarm.as_str(),
        title,
        format!("{}\n{remedy}", consequence(alarm)),
    )
}

/// Returns the notification for the end of the alarm with this name and title.
pub(super) fn cleared(about: &str, title: &str) -> Notification {
    let text = "The alarm has cleared. No action is needed.";
    Notification::new(
        NotificationUrgency::Over,
        about,
        format!("Over: {title}"),
        text,
    )
}

/// Returns the key of the problem behind an alarm. A problem whose details change is not over.
pub(super) fn subject(alarm: &Alarm) -> String {
    let object = match alarm {
        Alarm::RedundancyLost { .. }
        | Alarm::BreakerOpen { .. }
        | Alarm::CertificateEnds { .. } => String::new(),
        Alarm::NotServed { ip, .. }
        | Alarm::MediaLost { ip, .. }
        | Alarm::Drift {
            ip,
            what: Drift::AnnouncedDiffers { .. },
        } => ip.to_string(),
        Alarm::Drift {
            ip,
            what: Drift::OutsideSilent | Drift::PortSilent { .. } | Drift::OutsideLossy,
        } => {
            format!("{ip} outside")
        }
        Alarm::NodeDegraded { node, kind, .. } => format!("{node} {kind:?}"),
        Alarm::RequestsFail { node, .. }
        | Alarm::ProgramFails { node, .. }
        | Alarm::RedisImpaired { node, .. } => node.to_string(),
        Alarm::RouteDown { route } | Alarm::TcpRouteDown { route } => route.to_string(),
        Alarm::NodeUnable { ip, node, .. } => format!("{ip} {node}"),
        Alarm::CertificateNotRenewed { hosts, .. } => hosts.to_string(),
        other => describe_alarm(other, &|node| node.to_string()).0,
    };
    format!("{} {object}", alarm.as_str())
}

/// Whether a move was unplanned: a failover, a failback, or a move after a forced recovery. A
/// manual failover counts too. A stop of the owner does not, because the operator knows of the
/// move.
pub(super) fn is_automatic(kind: OperationKind, reason: Reason) -> bool {
    matches!(
        kind,
        OperationKind::Failover | OperationKind::Failback | OperationKind::Forced
    ) && reason != Reason::OwnerStopped
}

/// Returns what an operator should do about an unplanned move.
const fn next_step(kind: OperationKind) -> &'static str {
    match kind {
        OperationKind::Forced => "The move is part of the recovery, and needs no action.",
        OperationKind::Failback => "No action is needed.",
        _ => "Repair the cause, which `twinsite status` shows.",
    }
}

/// Returns the notification for the end of a move. A planned move, which is any that `is_automatic`
/// rejects, gets one only if its verification failed.
pub fn ended(state: &State, operation: &Operation, outcome: Outcome) -> Option<Notification> {
    let ip = &operation.ip;
    let name = |node| state.node_name(node);
    let to = name(operation.target);
    let from = operation
        .from
        .as_ref()
        .map_or_else(|| "no node".to_owned(), |owner| name(owner.node));

    // The title names the outage only if one was recorded and has ended. With zero as the present
    // time, that method gives zero for a running outage.
    let outage = match state
        .outage_of(operation)
        .map(|outage| outage_to_pb(&outage))
    {
        Some(outage) if outage.length_ms(0) > 0 => {
            let length = outage_length(outage.length_ms(0), outage.at_least);
            format!(", after an outage of {length}")
        }
        _ => String::new(),
    };

    match outcome {
        Outcome::Verified if is_automatic(operation.kind, operation.reason) => {
            Some(Notification::new(
                NotificationUrgency::Over,
                "failover-ended",
                format!("{ip} has moved from {from} to {to}{outage}"),
                format!(
                    "Cause: {}.\n\
                     External probes reach the address there. {} `twinsite events` shows each \
                     step.",
                    operation.evidence.join("; "),
                    next_step(operation.kind)
                ),
            ))
        }
        Outcome::Unverified => Some(Notification::new(
            NotificationUrgency::Alarm,
            "not-verified",
            format!("{ip} was moved to {to}, but does not respond to external probes"),
            "Users may not reach the service.\n\
             See the line `outside` in `twinsite status` for the probe results.",
        )),
        Outcome::Aborted if is_automatic(operation.kind, operation.reason) => {
            Some(Notification::new(
                NotificationUrgency::Alarm,
                "aborted",
                format!("The move of {ip} to {to} was aborted"),
                "The address has not moved.\n\
                 `twinsite events` shows the reason, and `twinsite status` the present owner.",
            ))
        }
        Outcome::Verified | Outcome::Aborted => None,
    }
}

pub(super) fn of_trial(trial: &Trial) -> Option<Notification> {
    let Trial { by, failure, .. } = trial;
    let (urgency, title, next) = match trial.outcome? {
        TrialOutcome::Undone => (
            NotificationUrgency::Note,
            format!("The change by {by} failed its trial, and was undone"),
            format!(
                "`twinsite spec show --revision {}` prints what was tried.",
                trial.revision
            ),
        ),
        TrialOutcome::Failed => (
            NotificationUrgency::Alarm,
            format!("The change by {by} failed its trial, and could not be undone"),
            "`twinsite spec rollback --dry-run` shows the obstacle.".to_owned(),
        ),
        TrialOutcome::Kept | TrialOutcome::Superseded => return None,
    };

    Some(Notification::new(
        urgency,
        "trial-failed",
        title,
        format!("{failure}. {next}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_controller::Decision;
    use twinsite_model::NodeId;

    fn name(node: NodeId) -> String {
        format!("node-{node}")
    }

    #[test]
    fn the_subject_of_an_alarm_outlasts_its_details() {
        let missing = |nodes: &[NodeId]| {
            subject(&Alarm::RedundancyLost {
                missing: nodes.to_vec(),
                tolerated: 0,
            })
        };
        assert_eq!(missing(&[NodeId(1)]), missing(&[NodeId(1), NodeId(2)]));

        let no_standby = |ip: &str| {
            subject(&Alarm::NoStandby {
                ip: ip.parse().unwrap(),
            })
        };
        assert_ne!(no_standby("public"), no_standby("private"));
    }

    #[test]
    fn only_unplanned_moves_are_notified() {
        let notify = |kind, reason| {
            let decision = Decision {
                ip: "public".parse().unwrap(),
                kind,
                reason,
                from: None,
                target: NodeId(3),
                evidence: vec!["node 1 was silent for 3 s".to_owned()],
            };
            of_notice(&Notice::Decided(decision), &name)
        };

        let failover = notify(OperationKind::Failover, Reason::OwnerSilent).unwrap();
        assert_eq!(failover.title, "public moves to node-3: owner-silent");
        assert!(failover.text.contains("silent for 3 s"));
        assert_eq!(notify(OperationKind::Switchover, Reason::Operator), None);
        assert_eq!(
            notify(OperationKind::Failover, Reason::OwnerStopped),
            None,
            "a planned restart"
        );
        assert!(notify(OperationKind::Failover, Reason::Unreachable).is_some());
    }
}
