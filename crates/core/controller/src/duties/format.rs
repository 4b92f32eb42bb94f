//! Raises the stored format when all members can read a newer one, and no host holds it back.

use crate::evidence::leader_term::Subject;
use crate::evidence::view::View;
use twinsite_model::{Command, DisabledRule, Format, WallTime};

/// Raises the format when every member can read the newer one.
pub(crate) fn upgrade(view: &View<'_>) -> Option<(Subject, Command)> {
    let format = common_format(view, Format::NEWEST)?;
    if format <= view.state.format {
        return None;
    }

    // A hold is known only from its host's reports.
    let may_be_held = view.awaits_first_reports(&view.spec.nodes).is_some();
    if may_be_held || held_until(view).is_some() {
        return None;
    }
    Some((Subject::Format, Command::RaiseFormat { format }))
}

/// Returns the time until which a host holds a newer format back.
pub(crate) fn held_until(view: &View<'_>) -> Option<WallTime> {
    let nodes = view.spec.nodes.iter();

    // The last report of a silent host counts too.
    let reports = nodes.filter_map(|node| view.leader_term.reports.latest(node.id));
    reports
        .map(|(_, report)| report)
        .filter(|report| report.format_max > view.state.format)
        .filter_map(|report| report.format_held_until)
        .max()
        .filter(|until| view.wall() < *until)
}

/// Returns the newest format that this program and every member that has started can read.
fn common_format(view: &View<'_>, newest: Format) -> Option<Format> {
    if DisabledRule::FormatRaisedTooEarly.is_seeded() {
        return Some(newest);
    }

    let common = view
        .state
        .nodes
        .values()
        .map(|recorded| recorded.format_max)
        .min()?
        .min(newest);
    if common <= view.state.format {
        return None;
    }

    // A running member may have an older program, so it gets the time to report, and to be
    // recorded.
    let mut unrecorded = view
        .spec
        .nodes
        .iter()
        .filter(|node| !view.state.nodes.contains_key(&node.id));
    let are_absent = unrecorded.all(|node| {
        let report = view.report_of_any_incarnation(node.id);
        let will_be_recorded = report.is_some_and(|report| report.format_max >= view.state.format);
        view.contact(node.id).is_silent() && !will_be_recorded
    });
    (are_absent && view.state.members_read(common)).then_some(common)
}
