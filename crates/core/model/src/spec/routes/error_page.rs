//! Pages for the proxy's own errors.

use crate::spec::{HeaderName, StatusPattern};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A response that replaces an error of the proxy. An upstream's own responses stay unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ErrorPageSpec {
    /// The statuses of the errors, as in `["404", "5xx"]`. Empty: all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub on: Vec<StatusPattern>,
    /// The status of the response. Default: that of the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The text of the response. `{status}` and `{reason}` stand for the error, as in `502` and `Bad Gateway`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub body: String,
    /// The absolute path of the page on every serving node, in place of `body`. It may contain `{status}`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// Headers to set, with fixed values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("x-secret" = "value"))]
    pub headers: BTreeMap<HeaderName, String>,
}

impl ErrorPageSpec {
    /// Whether the page is for errors with this status.
    pub fn is_for(&self, status: u16) -> bool {
        self.on.is_empty() || self.on.iter().any(|pattern| pattern.matches(status))
    }
}
