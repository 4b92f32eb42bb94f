//! Conditions that need an operator, each with its remedy.

use super::runbook::Runbook;
use super::sources::{Observations, Severity, duration};
use serde::Serialize;
use twinsite_api::v1;
use twinsite_api::view::ClusterView;

/// Maximum number of names in one line.
const NAMES_MAX: usize = 5;

/// A condition that needs an operator. Commands in its texts stand between backticks.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Problem {
    pub severity: Severity,
    pub title: String,
    pub consequence: String,
    pub remedy: String,
    /// The consequences of the cause, one line each.
    pub details: Vec<String>,
    pub runbook: Option<Runbook>,
    /// The floating IP that it concerns, if there is exactly one.
    pub ip: Option<String>,
    /// The page's action that repairs it.
    pub action: Option<Repair>,
    /// The revision that a rollback restores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spec_revision: Option<u64>,
}

/// An action of the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Repair {
    Resume,
    ResetBreaker,
    Failover,
    Rollback,
}

fn problem(severity: Severity, title: String, consequence: &str, remedy: &str) -> Problem {
    Problem {
        severity,
        title,
        consequence: consequence.to_owned(),
        remedy: remedy.to_owned(),
        details: Vec::new(),
        runbook: None,
        ip: None,
        action: None,
        spec_revision: None,
    }
}

pub(super) fn unreachable(observations: &Observations) -> Problem {
    let errors = observations
        .nodes
        .iter()
        .filter_map(|(at, view)| Some(format!("{at} ({})", view.as_ref().err()?)));
    problem(
        Severity::Critical,
        format!("No response from {}", list(errors.collect())),
        "The nodes are down, or this host cannot reach them. The state of the service is unknown.",
        "Check the network and the certificate, then run `systemctl status twinsite-node` on \
         the hosts.",
    )
}

/// Returns all problems, the most severe first.
pub(super) fn all(view: &ClusterView<'_>, now_ms: u64) -> Vec<Problem> {
    match view.problems() {
        [] => derive(view, now_ms),
        known => known.iter().map(of_cluster).collect(),
    }
}

fn of_cluster(known: &v1::Problem) -> Problem {
    let action = match known.repair() {
        v1::Repair::Resume => Some(Repair::Resume),
        v1::Repair::ResetBreaker => Some(Repair::ResetBreaker),
        v1::Repair::Failover => Some(Repair::Failover),
        v1::Repair::Rollback => Some(Repair::Rollback),
        v1::Repair::Unspecified => None,
    };

    let runbook = (!known.runbook.is_empty()).then(|| Runbook::at(&known.runbook));
    Problem {
        details: known.consequences.clone(),
        runbook,
        ip: (!known.floating_ip.is_empty()).then(|| known.floating_ip.clone()),
        action,
        spec_revision: (action == Some(Repair::Rollback)).then_some(known.spec_revision),
        ..problem(
            known.severity().into(),
            known.title.clone(),
            &known.effect,
            &known.remedy,
        )
    }
}

/// Derives the problems from the state, for the time in which no leader
/// responds.
fn derive(view: &ClusterView<'_>, now_ms: u64) -> Vec<Problem> {
    let state = view.state;
    let alarms = view
        .leader_health()
        .map_or(&[][..], |health| &health.alarms);
    let mut found: Vec<_> = alarms.iter().map(|alarm| of_alarm(alarm, state)).collect();
    let missing = list(
        state
            .nodes
            .iter()
            .filter(|it| !view.is_up(it.id))
            .map(|it| it.name.clone())
            .collect(),
    );

    if !view.newest.has_quorum {
        let title = if missing.is_empty() {
            "The nodes do not reach each other".to_owned()
        } else {
            format!("Missing: {missing}")
        };
        found.push(problem(
            Severity::Critical,
            title,
            "Without a quorum, the owner's lease expires, and no other node can take over.",
            "Start the missing nodes with `systemctl start twinsite-node`, or repair their \
             network. Only if they are permanently lost, run `twinsite recover` on a surviving \
             node.",
        ));
    } else if !missing.is_empty() && !alarms.iter().any(|alarm| alarm.name == "redundancy-lost") {
        // The leader raises its alarm only after a delay, and only for voters.
        let remedy = "Check the power and network of those hosts, and then `systemctl status \
                      twinsite-node` there.";
        found.push(problem(
            Severity::Warning,
            format!("Missing: {missing}"),
            "The cluster has less redundancy.",
            remedy,
        ));
    }

    let unhealthy = state
        .upstreams
        .iter()
        .filter(|upstream| upstream.verdict() == v1::Verdict::Unhealthy)
        .filter(|upstream| !upstream.not_primary && !upstream.not_replica);
    let unhealthy = list(unhealthy.map(|upstream| upstream.name.clone()).collect());
    if !unhealthy.is_empty() {
        let title = format!("Unhealthy: {unhealthy}");
        let remedy = "`twinsite upstream list` shows the evidence.";
        found.push(problem(
            Severity::Warning,
            title,
            "An unhealthy upstream gets no new clients.",
            remedy,
        ));
    }

    if let Some(pause) = &state.pause {
        let reason = if pause.reason.is_empty() {
            String::new()
        } else {
            format!(": {}", pause.reason)
        };

        let rest = duration(pause.until_ms.saturating_sub(now_ms));
        let title = format!("Paused for another {rest} by {}{reason}", pause.by);
        let paused = problem(
            Severity::Warning,
            title,
            "A failed owner is not replaced.",
            "`twinsite resume` ends the pause.",
        );
        found.push(Problem {
            action: Some(Repair::Resume),
            ..paused
        });
    }

    let (critical, others): (Vec<_>, Vec<_>) = found
        .into_iter()
        .partition(|it| it.severity == Severity::Critical);
    [critical, others].concat()
}

fn of_alarm(alarm: &v1::Alarm, state: &v1::State) -> Problem {
    let severity = Severity::from(alarm.severity()).max(Severity::Warning);
    let action = match alarm.name.as_str() {
        "breaker-open" => Some(Repair::ResetBreaker),
        "not-served" if state.pause.is_some() => Some(Repair::Resume),
        "not-served" => Some(Repair::Failover),
        _ => None,
    };

    Problem {
        action,
        ..problem(
            severity,
            alarm.title.clone(),
            &alarm.consequence,
            &alarm.remedy,
        )
    }
}

fn list(mut names: Vec<String>) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    names.truncate(NAMES_MAX);
    names.join(", ")
        + &if more > 0 {
            format!(" and {more} more")
        } else {
            String::new()
        }
}
