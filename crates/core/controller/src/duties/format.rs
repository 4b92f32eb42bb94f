//! Raises the stored format when the members can read a newer one, and no host holds it back.

use crate::evidence::leader_term::Subject;
use crate::evidence::view::View;
use twinsite_model::{Command, DisabledRule, Format, NodeId, WallTime};

/// Returns the raise that is due.
pub(crate) fn upgrade(view: &View<'_>) -> Option<(Subject, Command)> {
    // A hold is known only from its host's reports.
    if view.awaits_first_reports(&view.spec.nodes).is_some() {
        return None;
    }

    // A hold keeps the way back to the previous release, so it never delays that release's format.
    // Neither does it keep a cluster from serving, if only the newest format can begin.
    let is_held = held_until(view).is_some();
    let preferred: &[Format] = match (view.state.awaits_raise(), is_held) {
        (true, true) => &[Format::PREVIOUS, Format::NEWEST],
        (false, true) => &[],
        (_, false) => &[Format::NEWEST, Format::PREVIOUS],
    };

    let is_due = |format: &&Format| **format > view.state.format && may_begin(view, **format);
    let format = *preferred.iter().find(is_due)?;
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

/// Returns the members that last ran another version than this one.
pub(crate) fn other_versions(view: &View<'_>) -> Vec<NodeId> {
    let nodes = view.state.nodes.iter();
    let others = nodes.filter(|(_, recorded)| recorded.format_max < Format::NEWEST);
    others.map(|(node, _)| *node).collect()
}

/// Whether the state allows a format, and each member that is not known to read it is absent.
fn may_begin(view: &View<'_>, format: Format) -> bool {
    if DisabledRule::FormatRaisedTooEarly.is_seeded() {
        return true;
    }

    let is_known_reader = |node: NodeId| {
        let recorded = view.state.nodes.get(&node);
        recorded.is_some_and(|recorded| recorded.format_max >= format)
    };
    // A running member may have an older program, so it gets the time to report, and to be
    // recorded.
    let is_absent = |node: NodeId| {
        let report = view.report_of_any_incarnation(node);
        let will_be_recorded = report.is_some_and(|report| report.format_max >= view.state.format);
        view.contact(node).is_silent() && !will_be_recorded
    };

    let mut members = view.spec.nodes.iter().map(|node| node.id);
    members.all(|node| is_known_reader(node) || is_absent(node)) && view.state.members_read(format)
}
