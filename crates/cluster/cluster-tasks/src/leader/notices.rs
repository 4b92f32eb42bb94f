//! Turns controller notices into log lines and metrics.

use super::alarm_fields::AlarmFields;
use std::collections::BTreeMap;
use twinsite_controller::{Alarm, Decision, Notice};
use twinsite_model::OperationKind;

/// Registers the metrics at zero, because Prometheus cannot see an increase in a series that did
/// not exist before.
pub(crate) fn register_metrics() {
    set_alarms(&BTreeMap::new());
    near_failovers().increment(0);
    drop(crate::peer::margins::renewal_delay_metric());
    for kind in [
        OperationKind::Placement,
        OperationKind::Failover,
        OperationKind::Switchover,
        OperationKind::Failback,
        OperationKind::Forced,
    ] {
        decisions(kind.as_str()).increment(0);
    }
}

/// Sets the alarm gauges. Only the leader has alarms.
pub(crate) fn set_alarms(counts: &BTreeMap<&'static str, u32>) {
    for name in Alarm::NAMES {
        metrics::gauge!("twinsite_alarm", "alarm" => name)
            .set(counts.get(name).copied().unwrap_or_default());
    }
}

fn near_failovers() -> metrics::Counter {
    metrics::counter!("twinsite_near_failovers_total")
}

fn decisions(kind: &'static str) -> metrics::Counter {
    metrics::counter!("twinsite_decisions_total", "kind" => kind)
}

/// Logs a notice. Only decided moves and near failovers are also counted in metrics.
pub(crate) fn log(notice: &Notice) {
    match notice {
        Notice::Decided(decision) => {
            decisions(decision.kind.title(decision.reason)).increment(1);
            tracing::warn!(
                ip = %decision.ip, kind = decision.kind.as_str(), reason = decision.reason.as_str(),
                target = %decision.target, evidence = %evidence(decision), "moving a floating IP"
            );
        }
        Notice::WouldHave(decision) => tracing::warn!(
            ip = %decision.ip,
            kind = decision.kind.as_str(),
            reason = decision.reason.as_str(),
            target = %decision.target,
            evidence = %evidence(decision),
            "would have moved a floating IP (observe-only)"
        ),
        Notice::Blocked {
            ip,
            reason,
            rules,
            unfit,
        } => {
            let rules: Vec<_> = rules.iter().map(|rule| rule.detail.as_str()).collect();
            tracing::error!(
                %ip, reason = reason.as_str(), rules = %rules.join("; "), unfit = %unfit.join("; "),
                "a floating IP needs to move, but the move is blocked"
            );
        }
        Notice::NearlyMoved {
            ip,
            owner,
            token,
            silent_for,
            lease,
        } => {
            near_failovers().increment(1);
            tracing::warn!(
                %ip,
                %owner,
                %token,
                ?silent_for,
                ?lease,
                "the owner of a floating IP was silent but renewed in time"
            );
        }
        Notice::LeadershipMoves { to, why } => tracing::info!(%to, %why, "transferring leadership"),
        Notice::AlarmRaised(raised) => {
            let AlarmFields { ip, node, detail } = AlarmFields::of(raised);
            tracing::error!(alarm = raised.as_str(), ip, node, detail, "alarm");
        }
        Notice::AlarmCleared(cleared) => {
            let AlarmFields { ip, node, detail } = AlarmFields::of(cleared);
            tracing::warn!(alarm = cleared.as_str(), ip, node, detail, "alarm cleared");
        }
    }
}

fn evidence(decision: &Decision) -> String {
    decision.evidence.join("; ")
}
