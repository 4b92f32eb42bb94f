//! The results of the checks.

/// Problems and warnings, one line each.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// A node cannot start or take part, or a requested feature does not work.
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Findings {
    pub(super) fn add(&mut self, more: Self) {
        self.problems.extend(more.problems);
        self.warnings.extend(more.warnings);
    }
}
