//! Passwords of a route (RFC 7617).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The users who may use a route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BasicAuthSpec {
    /// The name under which browsers remember the password. Default: `restricted`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub realm: Option<String>,
    /// The bcrypt hash of each user's password, as `htpasswd -nB USER` prints it.
    #[schemars(extend("x-secret" = "value"))]
    pub users: BTreeMap<String, String>,
}
