//! A move that an operator requests.

use crate::ids::{FloatingIpName, NodeId, SiteName};
use crate::operation::SafetyRule;

/// An operator's request to move an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveRequest {
    pub ip: FloatingIpName,
    pub kind: MoveKind,
    /// The destination.
    pub to: MoveTarget,
    /// Safety rules to override, by name.
    pub overrides: Vec<SafetyRule>,
    /// Whether the present clients reconnect, also those whose connections were kept in earlier
    /// moves.
    pub closes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MoveKind {
    /// Planned: the owner drains, then releases the address.
    Switchover,
    /// The owner immediately loses the right to renew.
    Failover,
    /// After a forced recovery: the owner of the lost generation is replaced.
    Forced {
        /// The operator attested that the lost machines are off, so the wait `W` is skipped.
        attested: bool,
    },
}

/// The destination of a manual move.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum MoveTarget {
    /// To the best candidate that is not the owner.
    Best,
    Node(NodeId),
    /// To the best candidate at this site.
    Site(SiteName),
}
