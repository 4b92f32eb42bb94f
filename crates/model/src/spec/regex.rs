//! Regular expressions in routes.

use serde::{Deserialize, Serialize};

/// Maximum length of an expression, in bytes.
const BYTES_MAX: usize = 1_024;
/// Maximum size of a compiled expression, in bytes. It bounds the work for each byte of a request.
const COMPILED_BYTES_MAX: usize = 64 * 1_024;

/// A compiled regular expression in RE2's syntax, without Unicode classes. Matching takes linear time.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RegexPattern(regex_lite::Regex);

/// Error for an invalid regular expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it is not a usable regular expression: {0}")]
pub struct RegexError(String);

impl RegexPattern {
    /// Returns the compiled expression.
    pub const fn compiled(&self) -> &regex_lite::Regex {
        &self.0
    }
}

impl PartialEq for RegexPattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for RegexPattern {}

impl TryFrom<String> for RegexPattern {
    type Error = RegexError;

    fn try_from(written: String) -> Result<Self, RegexError> {
        if written.len() > BYTES_MAX {
            return Err(RegexError(format!("it is longer than {BYTES_MAX} bytes")));
        }
        let compiled = regex_lite::RegexBuilder::new(&written).size_limit(COMPILED_BYTES_MAX).build();
        compiled.map(Self).map_err(|error| RegexError(error.to_string()))
    }
}

impl From<RegexPattern> for String {
    fn from(pattern: RegexPattern) -> Self {
        pattern.0.as_str().to_owned()
    }
}
