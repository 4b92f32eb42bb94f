//! Address translation for reaching other sites across a 1:1 NAT, a relay, or a VPN with
//! overlapping ranges. The cluster agrees on one address per target, and each node maps it when it
//! dials.

use crate::spec::Cidr;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// One translation: addresses in `prefix` are reached in `via` (same length).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DialRule {
    /// The addresses as the cluster specification has them.
    pub prefix: Cidr,
    /// The prefix at which this node reaches them.
    pub via: Cidr,
}

/// A node's address translations. The first match applies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct DialMap(pub Vec<DialRule>);

impl DialMap {
    /// The address to dial for an agreed address.
    pub fn resolve(&self, to: SocketAddr) -> SocketAddr {
        self.0
            .iter()
            .find_map(|rule| rule.via.translate(&rule.prefix, to))
            .unwrap_or(to)
    }
}
