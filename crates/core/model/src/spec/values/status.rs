//! Patterns for status codes.

use serde::{Deserialize, Serialize};

/// A status code such as `429`, or a class such as `5xx`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StatusPattern {
    first: u16,
    is_class: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it is neither a status from 200 to 599 nor a class such as `5xx`")]
pub struct StatusPatternError;

impl StatusPattern {
    pub const fn matches(self, status: u16) -> bool {
        if self.is_class {
            status / 100 == self.first / 100
        } else {
            status == self.first
        }
    }
}

impl TryFrom<String> for StatusPattern {
    type Error = StatusPatternError;

    fn try_from(written: String) -> Result<Self, StatusPatternError> {
        let class = written.strip_suffix("xx").map(|digit| format!("{digit}00"));
        match class.as_ref().unwrap_or(&written).parse() {
            Ok(first @ 200..=599) => Ok(Self {
                first,
                is_class: class.is_some(),
            }),
            _ => Err(StatusPatternError),
        }
    }
}

impl From<StatusPattern> for String {
    fn from(pattern: StatusPattern) -> Self {
        if pattern.is_class {
            format!("{}xx", pattern.first / 100)
        } else {
            pattern.first.to_string()
        }
    }
}
