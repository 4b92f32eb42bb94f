//! Makes one message for people out of each problem. Programs also get each of its alarms.
//!
//! An alarm is raised only once its condition has persisted, so a problem can list alarms that are
//! not raised yet.

use super::notification_text::{self, Notification};
use std::collections::BTreeMap;
use twinsite_controller::wording::{ProblemText, QuorumLossText};
use twinsite_controller::{Alarm, Cause, Problem, Summary};
use twinsite_model::State;
use twinsite_notify::NotificationUrgency;

/// The topic of the message about a lost quorum. No leader can raise that alarm.
pub(super) const NO_QUORUM: &str = "no-quorum";

/// Returns the message of each raised alarm by its subject.
///
/// People get one message for each problem, and the messages that are `part_of` it go only to
/// programs. Without a summary, people get a message for each alarm. Only the leader has a summary.
pub fn of_alarms(
    state: &State,
    summary: Option<&Summary>,
    alarms: &[Alarm],
) -> BTreeMap<String, Notification> {
    let message = |alarm: &Alarm| {
        let alone = notification_text::raised(alarm, &|node| state.node_name(node));
        let Some(summary) = summary else {
            return alone;
        };
        let mut problems = summary.problems.iter();
        let Some(problem) = problems.find(|problem| problem.conditions.contains(alarm)) else {
            return alone;
        };

        // The leading alarm describes the whole problem, and covers the others. Until it is raised,
        // the most important alarm takes its place.
        match problem.lead.as_ref().or(problem.conditions.first()) {
            Some(lead) if lead != alarm => alone.part_of(Some(lead.as_str())),
            _ => of_problem(
                alarm.as_str(),
                &steady_text(state, summary, problem),
                !problem.unserved.is_empty() || !problem.down_routes.is_empty(),
            ),
        }
    };

    // The controller clears an alarm a moment after its problem has ended. Such an alarm is
    // omitted, or it would get a message of its own meanwhile.
    let holds = |alarm: &&Alarm| {
        summary.is_none_or(|it| it.problems.iter().any(|it| it.conditions.contains(alarm)))
    };
    let mut messages: Vec<_> = alarms
        .iter()
        .filter(holds)
        .map(|alarm| (notification_text::subject(alarm), message(alarm)))
        .collect();

    // Of two alarms with one subject, the map keeps the last. So the message for people is sorted
    // last.
    messages.sort_by_key(|(_, message)| message.part_of.is_none());
    messages.into_iter().collect()
}

/// Words a problem for a message. A new title makes a new message, so the title omits the present
/// response of a probe.
fn steady_text(state: &State, summary: &Summary, problem: &Problem) -> ProblemText {
    let mut text = summary.problem_text(state, problem);
    // The title of an outage is its effect.
    if !problem.unserved.is_empty() || !problem.down_routes.is_empty() {
        return text;
    }

    let mut steady = problem.clone();
    if let Cause::Upstreams { probe, .. } = &mut steady.cause {
        *probe = None;
    }
    let title = summary.problem_text(state, &steady).title;
    if title != text.title {
        let detailed = std::mem::replace(&mut text.title, title);
        text.consequences.insert(0, detailed);
    }
    text
}

pub fn of_quorum_loss(loss: &QuorumLossText) -> Notification {
    of_problem(NO_QUORUM, &loss.problem, true)
}

/// The title and the first line have the effect on users, the cause and the next step. A phone
/// shows only the title, so an outage comes first.
fn of_problem(about: &str, problem: &ProblemText, is_down: bool) -> Notification {
    let ProblemText {
        title: cause,
        effect,
        remedy,
        consequences,
        runbook,
    } = problem;
    let (title, first) = if is_down {
        (effect.trim_end_matches('.'), format!("{cause}."))
    } else {
        (&**cause, effect.clone())
    };

    let lines = std::iter::once(format!("{first} {remedy}"))
        .chain(consequences.iter().map(|line| format!("{line}.")))
        .chain([format!("Runbook: {runbook}")]);
    Notification::new(
        NotificationUrgency::Alarm,
        about,
        title.to_owned(),
        lines.collect::<Vec<_>>().join("\n"),
    )
}
