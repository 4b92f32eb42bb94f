//! One check in a report.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub name: Cow<'static, str>,
    /// Whether the check passed.
    pub holds: bool,
    /// One line that describes the result.
    pub line: String,
}
