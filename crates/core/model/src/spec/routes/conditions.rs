//! The conditions under which a route takes a request.

use super::files::FileCondition;
use super::path::PathGlob;
use super::pattern::Pattern;
use super::regex::RegexPattern;
use super::rewrite::RewriteSpec;
use super::route::Scheme;
use crate::spec::values::cidr::Cidr;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Stands for nested conditions in the schema, whose readers expect no recursion.
type NestedTables = Vec<serde_json::Map<String, serde_json::Value>>;

/// Conditions on a request, in addition to host and path. All of them must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MatchSpec {
    /// One of these methods, in upper case. Empty: any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub methods: Vec<String>,
    /// The scheme that the client used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheme: Option<Scheme>,
    /// Required headers, matched case-insensitively.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("x-secret" = "value"))]
    pub headers: BTreeMap<String, Pattern>,
    /// Required query parameters, matched after decoding.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("x-secret" = "value"))]
    pub query: BTreeMap<String, Pattern>,
    /// One of these ports, at which the request came in. Empty: any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// One of these hosts, written like those of the route. It serves within `not`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// One of these paths, in any spelling: `/health`, `/api/*`, `*.js` or `/rooms/*/files`. Empty: any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<PathGlob>,
    /// A regular expression for the decoded and cleaned path. `{re.1}` stands for its first group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_regex: Option<RegexPattern>,
    /// Required headers, each with a regular expression for its value.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("x-secret" = "value"))]
    pub header_regex: BTreeMap<String, RegexPattern>,
    /// Prefixes, of which one contains the client's address as trusted proxies report it. Empty: any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub client_ips: Vec<Cidr>,
    /// Prefixes, of which one contains the connection's peer address. Empty: any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remote_ips: Vec<Cidr>,
    /// A file that must exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<FileCondition>,
    /// Tables with the keys of `match`, of which none may hold.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "NestedTables")]
    pub not: Vec<MatchSpec>,
    /// Tables with the keys of `match`, which must all hold too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "NestedTables")]
    pub all: Vec<MatchSpec>,
    /// Rewrites that the conditions of this table see, and that the request itself does not get.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after_rewrite: Vec<RewriteSpec>,
}

impl MatchSpec {
    /// Whether every request matches.
    pub fn is_any(&self) -> bool {
        *self == Self::default()
    }

    /// Returns this table and those of `all`, at any depth.
    pub fn required_tables(&self) -> Vec<&Self> {
        std::iter::once(self)
            .chain(self.all.iter().flat_map(Self::required_tables))
            .collect()
    }
}
