//! The time in which a second entrance refuses its clients.

use crate::time::WallTime;

/// An order to refuse connections at a second entrance, so that clients take the first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Closure {
    pub since: WallTime,
    /// Time at which the entrance opened again.
    pub ended: Option<WallTime>,
    /// The reason, in one line.
    pub why: String,
    /// Whether an operator ordered it. It then lasts as long as the first entrance serves.
    pub is_manual: bool,
    /// Whether only new connections are refused, and the open ones continue.
    pub keeps_connections: bool,
    /// Number of automatic closures that came shortly before it, one after the other.
    pub repeats: u32,
}
