//! Header changes that the proxy applies.

use super::regex::RegexPattern;
use super::template::{Template, is_http_name_byte};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Hop-by-hop and framing headers. Changing them breaks the proxy or allows request smuggling (RFC
/// 9110 section 7.6.1, RFC 9112 section 6).
const NOT_OURS: [&str; 10] = [
    "connection",
    "content-length",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "sec-websocket-accept",
];

/// The name of a header that may be changed, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HeaderName(String);

/// Why a name cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HeaderNameError {
    /// The text is not a valid header name.
    #[error("`{0}` is not the name of a header")]
    NotAName(String),
    /// The header is hop-by-hop.
    #[error("`{0}` belongs to a single connection, and the proxy sets it itself; remove it")]
    NotOurs(String),
}

impl HeaderName {
    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for HeaderName {
    type Error = HeaderNameError;

    fn try_from(written: String) -> Result<Self, HeaderNameError> {
        let name = written.to_ascii_lowercase();
        if !(1..=256).contains(&name.len()) || !name.bytes().all(is_http_name_byte) {
            return Err(HeaderNameError::NotAName(
                written
                    .chars()
                    .take(64)
                    .flat_map(char::escape_debug)
                    .collect(),
            ));
        }

        if NOT_OURS.contains(&name.as_str()) {
            return Err(HeaderNameError::NotOurs(name));
        }
        Ok(Self(name))
    }
}

impl From<HeaderName> for String {
    fn from(name: HeaderName) -> Self {
        name.0
    }
}

impl fmt::Display for HeaderName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Header changes, applied in this order: `remove`, `set`, `add`, `default`, `replace`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HeaderEdits {
    /// Headers to remove.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub remove: BTreeSet<HeaderName>,
    /// Headers to set, replacing any existing values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("x-secret" = "value"))]
    pub set: BTreeMap<HeaderName, Template>,
    /// Headers to add, keeping any existing values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("x-secret" = "value"))]
    pub add: BTreeMap<HeaderName, Template>,
    /// Headers to set if they are absent.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("x-secret" = "value"))]
    pub default: BTreeMap<HeaderName, Template>,
    /// Replacements within the values of headers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replace: Vec<HeaderReplacement>,
}

/// A replacement within each value of a header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HeaderReplacement {
    /// The header.
    pub name: HeaderName,
    /// Regular expression for the text to replace.
    #[schemars(extend("x-secret" = "value"))]
    pub regex: RegexPattern,
    /// The new text. `$1` stands for the first group of `regex`.
    #[schemars(extend("x-secret" = "value"))]
    pub replace: Template,
}

impl HeaderEdits {
    /// Whether there are no changes.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the templates of `set`, `add`, `default` and `replace`, in that order.
    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        let values = [&self.set, &self.add, &self.default]
            .into_iter()
            .flat_map(BTreeMap::values);
        values.chain(self.replace.iter().map(|replacement| &replacement.replace))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_valid_and_not_hop_by_hop() {
        let name = |written: &str| HeaderName::try_from(written.to_owned());
        assert_eq!(name("X-Real-IP").unwrap().as_str(), "x-real-ip");
        assert_eq!(
            name("Transfer-Encoding"),
            Err(HeaderNameError::NotOurs("transfer-encoding".to_owned()))
        );
        assert_eq!(
            name("a b"),
            Err(HeaderNameError::NotAName("a b".to_owned()))
        );
        assert_eq!(
            name("a:\r\n"),
            Err(HeaderNameError::NotAName("a:\\r\\n".to_owned()))
        );
        assert!(name("").is_err() && name(&"x".repeat(257)).is_err());
    }

    #[test]
    fn empty_edits_are_not_serialised() {
        let edits: HeaderEdits =
            toml::from_str("remove = [\"Server\"]\nset.X-Forwarded-Proto = \"{scheme}\"\n")
                .unwrap();
        assert_eq!(edits.remove.len(), 1);

        let written = serde_json::to_string(&edits).unwrap();
        assert_eq!(
            written,
            r#"{"remove":["server"],"set":{"x-forwarded-proto":"{scheme}"}}"#
        );
        assert_eq!(
            serde_json::to_string(&HeaderEdits::default()).unwrap(),
            "{}"
        );
        assert!(toml::from_str::<HeaderEdits>("set.Connection = \"close\"").is_err());
    }
}
