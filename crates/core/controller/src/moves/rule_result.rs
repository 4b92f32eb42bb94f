//! The result of one safety rule.

use twinsite_model::SafetyRule;

/// Result of evaluating one rule for one move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleResult {
    pub rule: SafetyRule,
    pub satisfied: bool,
    /// Whether the operator overrode the rule by name.
    pub overridden: bool,
    /// What the rule has found, in one line.
    pub detail: String,
}

impl RuleResult {
    /// Whether this rule allows the move.
    pub fn holds(&self) -> bool {
        self.satisfied || self.overridden
    }
}
