//! Errors and warnings collected during the translation.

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

/// A warning about a supported setting with surprising behaviour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdaptWarning {
    pub place: SourceLocation,
    /// Description of the surprising behaviour.
    pub what: String,
    /// Suggested fix.
    pub remedy: String,
}

impl std::fmt::Display for AdaptWarning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: warning: {}; {}", self.place, self.what, self.remedy)
    }
}

/// Collects errors and warnings. Drops duplicates, such as those from a snippet that is imported
/// twice.
#[derive(Debug, Default)]
pub(super) struct Diagnostics {
    pub(super) errors: Vec<AdaptError>,
    traps: Vec<AdaptWarning>,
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

    pub(super) fn warn(
        &mut self,
        place: &SourceLocation,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        let trap = AdaptWarning {
            place: place.clone(),
            what: what.into(),
            remedy: remedy.into(),
        };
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
            self.warn(&trap.place, &trap.what, &trap.remedy);
        }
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

/// Escapes and truncates user input for a one-line message.
pub(super) fn shown(text: &str) -> String {
    let mut shown: String = text.chars().take(80).flat_map(char::escape_debug).collect();
    if text.chars().nth(80).is_some() {
        shown += "...";
    }
    shown
}
