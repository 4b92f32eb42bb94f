//! Turns controller notices into log lines and metrics.

use crate::alarm_fields::AlarmFields;
use twinsite_controller::{Alarm, Decision, Notice};
use twinsite_model::OperationKind;

/// Registers the metrics at zero, because Prometheus cannot see an increase in a series that did not exist before.
pub(crate) fn register_metrics() {
    clear_alarms();
    near_failovers().increment(0);
    for kind in [
        OperationKind::Placement,
        OperationKind::Failover,
        OperationKind::Switchover,
        OperationKind::Failback,
        OperationKind::Forced,
    ] {
        decisions(kind).increment(0);
    }
}

/// Clears the alarm gauges after the leadership is lost. The new leader raises its own alarms.
pub(crate) fn clear_alarms() {
    for name in Alarm::NAMES {
        alarm(name).set(0.0);
    }
}

fn alarm(name: &'static str) -> metrics::Gauge {
    metrics::gauge!("twinsite_alarm", "alarm" => name)
}

fn near_failovers() -> metrics::Counter {
    metrics::counter!("twinsite_near_failovers_total")
}

fn decisions(kind: OperationKind) -> metrics::Counter {
    metrics::counter!("twinsite_decisions_total", "kind" => kind.as_str())
}

/// Logs a notice and counts it.
pub(crate) fn log(notice: &Notice) {
    match notice {
        Notice::Decided(decision) => {
            decisions(decision.kind).increment(1);
            tracing::warn!(
                ip = %decision.ip, kind = decision.kind.as_str(), reason = decision.reason.as_str(),
                target = %decision.target, evidence = %evidence(decision), "moving a floating IP"
            );
        }
        Notice::WouldHave(decision) => tracing::warn!(
            ip = %decision.ip, kind = decision.kind.as_str(), reason = decision.reason.as_str(),
            target = %decision.target, evidence = %evidence(decision), "would have moved a floating IP (observe-only)"
        ),
        Notice::Blocked { ip, reason, rules, unfit } => {
            let rules: Vec<_> = rules.iter().map(|rule| rule.detail.as_str()).collect();
            tracing::error!(
                %ip, reason = reason.as_str(), rules = %rules.join("; "), unfit = %unfit.join("; "),
                "a floating IP needs to move, but the move is blocked"
            );
        }
        Notice::NearlyMoved { ip, owner, token, silent_for, lease } => {
            near_failovers().increment(1);
            tracing::warn!(
                %ip, %owner, %token, ?silent_for, ?lease, "the owner of a floating IP was silent but renewed in time"
            );
        }
        Notice::LeadershipMoves { to, why } => tracing::info!(%to, %why, "transferring leadership"),
        Notice::AlarmRaised(raised) => {
            alarm(raised.as_str()).increment(1.0);
            let AlarmFields { ip, node, detail } = AlarmFields::of(raised);
            tracing::error!(alarm = raised.as_str(), ip, node, detail, "alarm");
        }
        Notice::AlarmCleared(cleared) => {
            alarm(cleared.as_str()).decrement(1.0);
            let AlarmFields { ip, node, detail } = AlarmFields::of(cleared);
            tracing::warn!(alarm = cleared.as_str(), ip, node, detail, "alarm cleared");
        }
    }
}

fn evidence(decision: &Decision) -> String {
    decision.evidence.join("; ")
}
