//! The owner of a floating IP.

use crate::ids::{Incarnation, NodeId, Token};
use crate::time::WallTime;

/// The holder of a floating IP's newest token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// The node.
    pub node: NodeId,
    /// The life of that node. A later life never renews this token.
    pub incarnation: Incarnation,
    /// The token.
    pub token: Token,
    /// Since when.
    pub since: WallTime,
    /// Set when an operation took the right to renew away: no grant is given any more.
    pub revoked: bool,
}
