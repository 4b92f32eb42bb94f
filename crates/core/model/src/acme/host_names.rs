//! The host names that identify a certificate.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// A set of host names in lower case. Its text form joins them with commas.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct HostNames(BTreeSet<String>);

impl HostNames {
    /// Creates the set.
    pub fn new(hosts: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Self(
            hosts
                .into_iter()
                .map(|host| host.as_ref().to_ascii_lowercase())
                .collect(),
        )
    }

    /// Returns the names in alphabetical order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Returns a copy of the names.
    pub fn to_vec(&self) -> Vec<String> {
        self.0.iter().cloned().collect()
    }

    /// Whether a name begins with `*.`.
    pub fn has_wildcard(&self) -> bool {
        self.iter().any(|host| host.starts_with("*."))
    }

    /// Whether a certificate with these names is valid for a host. A `*` matches one label.
    pub fn covers(&self, host: &str) -> bool {
        let host = host.to_ascii_lowercase();
        let has_wildcard = |(_, parent)| self.0.contains(&format!("*.{parent}"));
        self.0.contains(&host) || host.split_once('.').is_some_and(has_wildcard)
    }

    /// Whether a certificate with these names is valid for all of the other names.
    pub fn covers_all(&self, other: &Self) -> bool {
        other.iter().all(|host| self.covers(host))
    }
}

impl From<String> for HostNames {
    fn from(text: String) -> Self {
        Self::new(text.split(','))
    }
}

impl From<HostNames> for String {
    fn from(hosts: HostNames) -> Self {
        hosts.to_string()
    }
}

impl fmt::Display for HostNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.to_vec().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_exactly_one_label() {
        let hosts = HostNames::new(["*.example.org", "Example.NET"]);
        for (host, is_covered) in [
            ("A.example.org", true),
            ("*.example.org", true),
            ("example.net", true),
            ("example.org", false),
            ("a.b.example.org", false),
            ("a.example.net", false),
        ] {
            assert_eq!(hosts.covers(host), is_covered, "{host}");
        }
    }
}
