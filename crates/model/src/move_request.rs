//! A move that an operator requests.

use crate::ids::{FloatingIpName, NodeId, SiteName};
use crate::operation::SafetyRule;

/// A move wanted by a person.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveRequest {
    /// The address.
    pub ip: FloatingIpName,
    /// In which way.
    pub kind: MoveKind,
    /// Where to.
    pub to: MoveTarget,
    /// Safety rules to override, by name.
    pub overrides: Vec<SafetyRule>,
}

/// In which way an address is moved by hand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MoveKind {
    /// Planned: the owner drains, then lets go.
    Switchover,
    /// The owner loses the right to renew at once.
    Failover,
    /// After a forced recovery: the owner of the lost generation is replaced.
    Forced {
        /// The person attested that the lost machines are off, so `W` is not waited for.
        attested: bool,
    },
}

/// Where an address shall go.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum MoveTarget {
    /// To the best candidate that is not the owner.
    Best,
    /// To this node.
    Node(NodeId),
    /// To the best candidate at this site.
    Site(SiteName),
}
