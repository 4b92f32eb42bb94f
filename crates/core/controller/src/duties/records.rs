//! Records the incarnations and announced addresses that nodes report.
//!
//! An instance's record lets every node know the announced address, for example to show it in the
//! API.

use crate::evidence::leader_term::Subject;
use crate::evidence::view::View;
use crate::report::{AnnouncedView, NodeReport};
use std::collections::BTreeMap;
use twinsite_model::Command;

/// Returns the commands that record one node's report.
pub(crate) fn from_report(view: &View<'_>, report: &NodeReport) -> Vec<(Subject, Command)> {
    incarnation(view, report)
        .into_iter()
        .chain(announced(view, report))
        .collect()
}

/// Returns the command that records a new incarnation. A report from an earlier incarnation is
/// stale and is ignored.
fn incarnation(view: &View<'_>, report: &NodeReport) -> Option<(Subject, Command)> {
    view.node(report.node)?;
    if view.state.retired_nodes.contains(&report.node) {
        return None;
    }

    if report.format_max < view.state.format {
        return None; // The command would be rejected; `rules::unfit` explains that to operators.
    }

    let recorded = view.state.nodes.get(&report.node);
    recorded
        .is_none_or(|recorded| recorded.incarnation < report.incarnation)
        .then(|| {
            let command = Command::RecordIncarnation {
                node: report.node,
                incarnation: report.incarnation,
                format_max: report.format_max,
                version: report.version.clone(),
            };
            (Subject::Incarnation(report.node), command)
        })
}

/// Returns the command that records announcements which differ from the state. Several nodes may
/// read an instance back, before and after a change. A value is therefore recorded only if all of
/// them agree.
fn announced(view: &View<'_>, report: &NodeReport) -> Option<(Subject, Command)> {
    // Only a fresh report of the node's recorded incarnation counts.
    view.contact(report.node).heard()?;
    let differs = |seen: &&AnnouncedView| {
        let recorded = view.state.announced.get(&seen.upstream);
        recorded.is_none_or(|recorded| {
            seen.token > recorded.token
                || (seen.token == recorded.token && seen.address != recorded.address)
        })
    };
    let differing = report.announced.iter().filter(differs);
    let specified = differing.filter(|seen| view.index.upstream_site(&seen.upstream).is_some());
    let mut agreed: BTreeMap<_, _> = specified.map(|seen| (&seen.upstream, seen)).collect();
    if agreed.is_empty() {
        return None;
    }

    for other in view.heard_reports().flat_map(|other| &other.announced) {
        if agreed
            .get(&other.upstream)
            .is_some_and(|seen| seen.address != other.address)
        {
            agreed.remove(&other.upstream);
        }
    }

    let news: Vec<_> = agreed
        .into_values()
        .map(|seen| (seen.upstream.clone(), seen.address, seen.token))
        .collect();
    (!news.is_empty()).then_some((
        Subject::Announced,
        Command::RecordAnnounced {
            by: report.node,
            announced: news,
        },
    ))
}
