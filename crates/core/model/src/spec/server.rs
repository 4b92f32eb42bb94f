//! The provider's name for the server that a node runs on.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The longest name of a server, in characters.
pub const SERVER_NAME_LENGTH_MAX: usize = 128;

/// Why a string is not the name of a server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{given}` is not a provider's server name: use 1 to {SERVER_NAME_LENGTH_MAX} letters, \
     digits, `.`, `-`, `_` and `:`, as in `ns3000001.ip-203-0-113.eu` (OVH) or `203.0.113.7` \
     (Hetzner)"
)]
pub struct ServerNameError {
    /// The input, truncated to a printable length.
    pub given: String,
}

/// The provider's name for a physical or virtual server: the service name at OVH, the main address
/// at Hetzner. The character set is restricted, because the name becomes part of URLs and queries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ServerName(String);

impl ServerName {
    /// Checks and wraps a name.
    ///
    /// # Errors
    ///
    /// See [`ServerNameError`].
    pub fn new(name: impl Into<String>) -> Result<Self, ServerNameError> {
        let name = name.into();
        let is_usual = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte);
        if !name.is_empty() && name.len() <= SERVER_NAME_LENGTH_MAX && name.bytes().all(is_usual) {
            Ok(Self(name))
        } else {
            Err(ServerNameError {
                given: name.chars().take(SERVER_NAME_LENGTH_MAX).collect(),
            })
        }
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ServerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl FromStr for ServerName {
    type Err = ServerNameError;
    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::new(name)
    }
}

impl TryFrom<String> for ServerName {
    type Error = ServerNameError;
    fn try_from(name: String) -> Result<Self, ServerNameError> {
        Self::new(name)
    }
}

impl From<ServerName> for String {
    fn from(name: ServerName) -> String {
        name.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_names_exclude_url_syntax() {
        for name in [
            "ns3000001.ip-203-0-113.eu",
            "203.0.113.7",
            "2001:db8::",
            "vps-1a2b3c4d.vps.ovh.net",
        ] {
            assert_eq!(ServerName::new(name).unwrap().as_str(), name);
        }

        for name in [
            "",
            "a/b",
            "a b",
            "a%2Fb",
            "a?b",
            "ä",
            &"a".repeat(SERVER_NAME_LENGTH_MAX + 1),
        ] {
            assert!(ServerName::new(name).is_err(), "{name}");
        }
    }
}
