//! The last moves, Redis switches and drills.

use super::sources::{Fact, Severity};
use serde::Serialize;
use std::cmp::Reverse;
use twinsite_api::view::ClusterView;
use twinsite_api::{convert, v1};
use twinsite_model::{DrillOutcome, Reason, Step};

/// Number of entries in the timeline.
const ENTRIES_MAX: usize = 6;

/// A move or an outage of an address, or a switch of the primary Redis.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct TimelineEntry {
    pub title: String,
    /// The reason, and the observations behind it.
    pub evidence: Vec<String>,
    pub outcome: Fact,
    pub began_ms: u64,
    /// Duration so far.
    pub duration_ms: u64,
    pub is_running: bool,
    /// Time in which clients were not served, if that is known.
    pub outage_ms: Option<u64>,
    pub is_outage_lower_bound: bool,
    pub phases: Vec<Phase>,
}

/// One step of an entry.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Phase {
    pub name: &'static str,
    /// Time from the start of the entry.
    pub offset_ms: u64,
    /// Duration so far.
    pub duration_ms: u64,
    pub detail: String,
}

/// The running or the last drill.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct DrillSummary {
    pub id: u64,
    pub name: String,
    pub by: String,
    pub is_running: bool,
    pub outcome: Fact,
}

/// Returns the entries, the running ones first and then the newest.
pub(super) fn entries(view: &ClusterView<'_>, now_ms: u64) -> Vec<TimelineEntry> {
    let state = view.state;
    // This host's clock may be behind the leader's.
    let now_ms = now_ms.max(state.wall_ms);
    let running = state
        .floating_ips
        .iter()
        .filter_map(|ip| ip.operation.as_ref());
    let moves = running
        .chain(state.history.iter().rev().take(ENTRIES_MAX))
        .map(|it| of_move(it, now_ms));
    let switches = state
        .redis
        .iter()
        .flat_map(|redis| redis.moves.iter().rev().take(ENTRIES_MAX))
        .map(of_switch);

    // A move shows its own outage.
    let has_move = |outage: &v1::Outage| {
        let all = state
            .floating_ips
            .iter()
            .filter_map(|ip| ip.operation.as_ref())
            .chain(&state.history);
        all.filter(|it| it.floating_ip == outage.floating_ip)
            .filter_map(|it| it.steps.first())
            .any(|step| {
                (outage.began_ms..=outage.began_ms + outage.length_ms(now_ms))
                    .contains(&step.started_ms)
            })
    };

    let outages = state
        .outages
        .iter()
        .filter(|it| it.route.is_some() || !has_move(it))
        .map(|it| of_outage(it, now_ms));
    let mut entries: Vec<_> = moves.chain(switches).chain(outages).collect();
    entries.sort_unstable_by_key(|entry| Reverse((entry.is_running, entry.began_ms)));
    entries.truncate(ENTRIES_MAX);
    entries
}

fn of_move(operation: &v1::Operation, now_ms: u64) -> TimelineEntry {
    let began_ms = operation.steps.first().map_or(0, |step| {
        step.started_ms.saturating_sub(operation.detection_ms)
    });
    let is_running = operation.ended_ms == 0;
    let ended_ms = if is_running {
        now_ms
    } else {
        operation.ended_ms
    };
    let detection = (operation.detection_ms > 0).then(|| Phase {
        name: "detect",
        offset_ms: 0,
        duration_ms: operation.detection_ms,
        detail: "until the fault was certain".to_owned(),
    });

    let steps = operation.steps.iter().map(|step| Phase {
        name: convert::step(step.step()).map_or("step", Step::as_str),
        offset_ms: step.started_ms.saturating_sub(began_ms),
        duration_ms: if step.finished_ms == 0 {
            ended_ms
        } else {
            step.finished_ms
        }
        .saturating_sub(step.started_ms),
        detail: step.detail.clone(),
    });

    let phases: Vec<_> = detection.into_iter().chain(steps).collect();
    let from = operation.from.as_ref().map_or("", |owner| &owner.node_name);

    let reason = convert::reason(operation.reason()).map_or("unknown reason", Reason::as_str);
    TimelineEntry {
        title: format!(
            "{}: {}",
            operation.floating_ip,
            movement(operation.title(), from, &operation.target_name)
        ),
        evidence: [format!("{reason}, by {}", operation.by)]
            .into_iter()
            .chain(operation.evidence.clone())
            .collect(),
        outcome: match operation.outcome() {
            v1::Outcome::Verified => Severity::Good.of("verified"),
            v1::Outcome::Unverified => Severity::Critical.of("unverified"),
            v1::Outcome::Aborted => Severity::Warning.of("aborted"),
            v1::Outcome::Unspecified => {
                Severity::Warning.of(format!("now: {}", phases.last().map_or("", |it| it.name)))
            }
        },
        began_ms,
        duration_ms: ended_ms.saturating_sub(began_ms),
        is_running,
        outage_ms: operation.outage_ms,
        is_outage_lower_bound: operation.outage_at_least,
        phases,
    }
}

fn of_outage(outage: &v1::Outage, now_ms: u64) -> TimelineEntry {
    let is_running = outage.ended_ms == 0;
    let duration_ms = outage.length_ms(now_ms);
    TimelineEntry {
        title: format!("{}: not served", outage.subject()),
        evidence: vec![outage.cause.clone()],
        outcome: if is_running {
            Severity::Critical.of("still down")
        } else {
            Severity::Good.of("over")
        },
        began_ms: outage.began_ms,
        duration_ms,
        is_running,
        outage_ms: (!is_running).then_some(duration_ms),
        is_outage_lower_bound: outage.at_least,
        phases: vec![Phase {
            name: "down",
            offset_ms: 0,
            duration_ms,
            detail: outage.cause.clone(),
        }],
    }
}

fn movement(kind: &str, from: &str, to: &str) -> String {
    match from {
        "" => format!("{kind} to {to}"),
        _ if from == to => format!("back at {to}"),
        _ => format!("{kind} from {from} to {to}"),
    }
}

fn of_switch(switch: &v1::RedisMove) -> TimelineEntry {
    let duration_ms = switch.ended_ms.saturating_sub(switch.began_ms);
    let loss = switch
        .loss
        .as_ref()
        .map(|loss| format!("the new primary may lack {}", convert::redis_loss(loss)));

    TimelineEntry {
        title: format!("Redis: {}", movement("switch", &switch.from, &switch.to)),
        outcome: if loss.is_some() {
            Severity::Warning.of("data may be lost")
        } else if switch.from == switch.to {
            Severity::Warning.of("abandoned")
        } else {
            Severity::Good.of("no loss")
        },
        evidence: [format!("{}, by {}", switch.why, switch.by)]
            .into_iter()
            .chain(loss)
            .collect(),
        began_ms: switch.began_ms,
        duration_ms,
        is_running: false,
        is_outage_lower_bound: false,
        outage_ms: None,
        phases: vec![Phase {
            name: Step::Move.as_str(),
            offset_ms: 0,
            duration_ms,
            detail: String::new(),
        }],
    }
}

pub(super) fn drills(state: &v1::State) -> Vec<DrillSummary> {
    let summary = |drill: &v1::Drill| DrillSummary {
        id: drill.id,
        name: drill.name.clone(),
        by: drill.by.clone(),
        is_running: drill.ended_ms == 0,
        outcome: match convert::drill_outcome(drill.outcome()) {
            Ok(DrillOutcome::Passed) => Severity::Good.of("passed"),
            Ok(DrillOutcome::Failed) => Severity::Critical.of("failed"),
            Ok(other) => Severity::Warning.of(other.as_str()),
            Err(_) => Severity::Warning.of("running"),
        },
    };

    state
        .drill
        .iter()
        .chain(&state.last_drill)
        .map(summary)
        .collect()
}
