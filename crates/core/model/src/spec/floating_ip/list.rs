//! The floating IPs of a specification.

use super::FloatingIpSpec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::{Index, IndexMut};

// It has no iterator of its own. A loop must choose between `ClusterSpec::service_ips` and
// `with_spares`, and so cannot take a spare for an address with clients by accident.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct FloatingIps(Vec<FloatingIpSpec>);

impl FloatingIps {
    /// Returns all entries in their order, also those without clients.
    pub fn with_spares(&self) -> &[FloatingIpSpec] {
        &self.0
    }

    pub const fn with_spares_mut(&mut self) -> &mut Vec<FloatingIpSpec> {
        &mut self.0
    }

    pub fn push(&mut self, ip: FloatingIpSpec) {
        self.0.push(ip);
    }

    /// A spare needs another entry, so this is the same with and without the spares.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<Vec<FloatingIpSpec>> for FloatingIps {
    fn from(ips: Vec<FloatingIpSpec>) -> Self {
        Self(ips)
    }
}

impl Index<usize> for FloatingIps {
    type Output = FloatingIpSpec;

    fn index(&self, position: usize) -> &FloatingIpSpec {
        &self.0[position]
    }
}

impl IndexMut<usize> for FloatingIps {
    fn index_mut(&mut self, position: usize) -> &mut FloatingIpSpec {
        &mut self.0[position]
    }
}
