//! Raises the stored format when all members can read a newer one.

use crate::evidence::leader_term::Subject;
use crate::evidence::view::View;
use twinsite_model::{Command, DisabledRule, DisabledRules, Format};

/// Raises the format when every member can read the newer one.
pub(crate) fn upgrade(view: &View<'_>) -> Option<(Subject, Command)> {
    let format = common_format(view, Format::NEWEST)?;
    (format > view.state.format).then_some((Subject::Format, Command::RaiseFormat { format }))
}

/// Returns the newest format that every member and this program can read.
fn common_format(view: &View<'_>, newest: Format) -> Option<Format> {
    if DisabledRules::for_thread().has(DisabledRule::FormatRaisedTooEarly) {
        return Some(newest);
    }
    let incarnations = view.spec.nodes.iter().map(|node| view.state.nodes.get(&node.id));
    let common =
        incarnations.map(|recorded| recorded.map_or(Format::FIRST, |recorded| recorded.format_max)).min()?;
    Some(common.min(newest))
}
