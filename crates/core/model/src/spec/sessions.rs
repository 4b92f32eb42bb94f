//! The `[sessions]` section.

use super::values::duration::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Which store holds session placement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SessionStoreKind {
    /// A shared Redis.
    Redis,
    /// A small table in the replicated state: for demos and tiny set-ups.
    #[default]
    Embedded,
}

/// Where session placement is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SessionsSpec {
    /// The kind of store.
    pub store: SessionStoreKind,
    /// `redis://HOST:PORT/DB` or `rediss://…`, without credentials: those come from a file or the environment of
    /// each node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// How long an unused room keeps its upstream.
    pub room_ttl: HumanDuration,
    /// How long the first placement of a room may wait for the store.
    pub placement_timeout: HumanDuration,
    /// Whether every accepted write is recorded, with its token, in a bounded stream for later audit.
    pub audit: bool,
}

impl Default for SessionsSpec {
    fn default() -> Self {
        Self {
            store: SessionStoreKind::Embedded,
            url: None,
            room_ttl: HumanDuration(Duration::from_hours(1)),
            placement_timeout: HumanDuration(Duration::from_millis(50)),
            audit: false,
        }
    }
}
