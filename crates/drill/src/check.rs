//! One check in a report.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// One thing that must hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// Its name.
    pub name: Cow<'static, str>,
    /// Whether it held.
    pub holds: bool,
    /// What was so, in a line.
    pub line: String,
}
