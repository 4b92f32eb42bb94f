//! Errors, warnings and notes collected during the translation.
//!
//! A *warning* needs a decision of the operator. A *note* names a difference that needs none.

use crate::location::SourceLocation;

/// A setting that is invalid or that twinsite does not support.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {what}; {remedy}")]
pub struct AdaptError {
    pub place: SourceLocation,
    /// Description of the problem.
    pub what: String,
    /// Suggested fix.
    pub remedy: String,
}

/// A warning or a note about a supported setting that behaves differently from Caddy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdaptWarning {
    pub place: SourceLocation,
    /// Description of the surprising behaviour.
    pub what: String,
    /// Suggested fix.
    pub remedy: String,
    /// Whether the operator must decide something. Otherwise this is a note.
    pub needs_decision: bool,
}

impl std::fmt::Display for AdaptWarning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.needs_decision {
            "warning"
        } else {
            "note"
        };
        write!(f, "{}: {kind}: {}; {}", self.place, self.what, self.remedy)
    }
}

/// Collects errors and warnings. Drops duplicates, such as those from a snippet that is imported
/// twice.
#[derive(Debug, Default)]
pub(super) struct Diagnostics {
    pub(super) errors: Vec<AdaptError>,
    traps: Vec<AdaptWarning>,
    /// Warnings that become notes if all upstreams turn out to be the meeting service.
    of_other_services: Vec<AdaptWarning>,
    /// The text of each error and warning.
    seen: std::collections::BTreeSet<String>,
}

impl Diagnostics {
    /// Records an error. Always returns `None`, so that the caller can return the result.
    pub(super) fn error<T>(
        &mut self,
        place: &SourceLocation,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Option<T> {
        let error = AdaptError {
            place: place.clone(),
            what: what.into(),
            remedy: remedy.into(),
        };
        if self.seen.insert(error.to_string()) {
            self.errors.push(error);
        }
        None
    }

    /// Records a difference about which the operator must decide.
    pub(super) fn warn(
        &mut self,
        place: &SourceLocation,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.add(warning(place, what, remedy));
    }

    /// Records a difference that needs no decision.
    pub(super) fn note(
        &mut self,
        place: &SourceLocation,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.add(AdaptWarning {
            needs_decision: false,
            ..warning(place, what, remedy)
        });
    }

    /// Records a difference that is known to be harmless for the meeting service, and for no other.
    pub(super) fn warn_unless_meeting(
        &mut self,
        place: &SourceLocation,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.of_other_services.push(warning(place, what, remedy));
    }

    /// Decides on the differences of [`Self::warn_unless_meeting`], once the upstreams are known.
    pub(super) fn settle(&mut self, is_only_meeting: bool) {
        for difference in std::mem::take(&mut self.of_other_services) {
            self.add(AdaptWarning {
                needs_decision: !is_only_meeting,
                ..difference
            });
        }
    }

    fn add(&mut self, trap: AdaptWarning) {
        if self.seen.insert(trap.to_string()) {
            self.traps.push(trap);
        }
    }

    /// Records all that another collector holds.
    pub(super) fn include(&mut self, other: &Self) {
        for error in &other.errors {
            self.error::<()>(&error.place, &error.what, &error.remedy);
        }
        for trap in &other.traps {
            self.add(trap.clone());
        }
        self.of_other_services
            .extend_from_slice(&other.of_other_services);
    }

    /// Returns errors and warnings, sorted by file and position.
    pub(super) fn into_parts(mut self) -> (Vec<AdaptError>, Vec<AdaptWarning>) {
        let mut files = Vec::new();
        let places = self.errors.iter().map(|error| &error.place);
        for place in places.chain(self.traps.iter().map(|trap| &trap.place)) {
            if !files.contains(&place.file) {
                files.push(place.file.clone());
            }
        }

        let rank = |place: &SourceLocation| {
            (
                files.iter().position(|file| *file == place.file),
                place.line,
                place.column,
            )
        };
        self.errors.sort_by_key(|error| rank(&error.place));
        self.traps.sort_by_key(|trap| rank(&trap.place));
        (self.errors, self.traps)
    }
}

fn warning(
    place: &SourceLocation,
    what: impl Into<String>,
    remedy: impl Into<String>,
) -> AdaptWarning {
    AdaptWarning {
        place: place.clone(),
        what: what.into(),
        remedy: remedy.into(),
        needs_decision: true,
    }
}

/// Escapes and truncates user input for a one-line message.
pub(super) fn shown(text: &str) -> String {
    let mut shown: String = text.chars().take(80).flat_map(char::escape_debug).collect();
    if text.chars().nth(80).is_some() {
        shown += "...";
    }
    shown
}
