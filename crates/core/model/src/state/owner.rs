//! The owner of a floating IP.

use crate::ids::{Incarnation, NodeId, Token};
use crate::time::WallTime;

/// The holder of a floating IP's newest token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub node: NodeId,
    /// The node's incarnation. A later incarnation never renews this token.
    pub incarnation: Incarnation,
    pub token: Token,
    /// Time of the assignment.
    pub since: WallTime,
    /// Whether an operation revoked the right to renew. No further lease is granted then.
    pub revoked: bool,
}
