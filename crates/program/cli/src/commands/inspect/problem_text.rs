//! The first lines of `status`: the effect on users, and each cause with its remedy.

use serde_json::{Value, json};
use twinsite_api::v1;
use twinsite_diagnostics::one_line;

/// Formats the headline and the problems. Only the leader knows problems. In another node's view,
/// its alarms take their place.
pub(super) fn summary(health: &v1::ClusterHealth) -> String {
    let mut text = String::new();
    if let Some(headline) = &health.headline {
        text.push_str(&format!(
            "{}: {}\n",
            headline.severity().name().to_uppercase(),
            one_line(&headline.text)
        ));
    }

    for problem in &health.problems {
        let label = if problem.alarms.is_empty() {
            "PROBLEM"
        } else {
            "ALARM"
        };
        let title = one_line(&problem.title);
        text.push_str(&format!(
            "  {label:<11}{}.\n             {}\n",
            title.trim_end_matches('.'),
            one_line(&problem.remedy)
        ));

        text.extend(
            problem
                .consequences
                .iter()
                .map(|line| format!("             - {}\n", one_line(line))),
        );

        if !problem.runbook.is_empty() {
            text.push_str(&format!(
                "             Runbook: {}\n",
                one_line(&problem.runbook)
            ));
        }
    }

    if health.problems.is_empty() {
        text.extend(
            health
                .alarms
                .iter()
                .map(|alarm| format!("  ALARM      {}\n", one_line(&alarm.title))),
        );
    }

    text
}

pub(super) fn problem_json(problem: &v1::Problem) -> Value {
    json!({
        "severity": problem.severity().name(),
        "title": problem.title,
        "effect": problem.effect,
        "remedy": problem.remedy,
        "consequences": problem.consequences,
        "runbook": problem.runbook,
        "floating_ip": (!problem.floating_ip.is_empty()).then_some(&problem.floating_ip),
        "unserved": problem.unserved,
        "alarms": problem.alarms,
    })
}

pub(super) fn trial_json(trial: &v1::Trial) -> Value {
    let outcome = match trial.outcome() {
        v1::TrialOutcome::Unspecified => "running",
        v1::TrialOutcome::Kept => "kept",
        v1::TrialOutcome::Undone => "undone",
        v1::TrialOutcome::Failed => "failed",
        v1::TrialOutcome::Superseded => "superseded",
    };
    json!({
        "revision": trial.revision,
        "by": trial.by,
        "until_ms": trial.until_ms,
        "needs_confirmation": trial.needs_confirmation,
        "outcome": outcome,
        "failure": (!trial.failure.is_empty()).then_some(&trial.failure),
    })
}

pub(super) fn availability_json(availability: &v1::Availability) -> Value {
    json!({
        "percent": availability.percent(),
        "window_ms": availability.window_ms,
        "down_ms": availability.down_ms,
        "outages": availability.outages,
        "at_least": availability.at_least,
    })
}
