//! The rule for every close that neither end has asked for: **closing a working connection needs
//! proof**.
//!
//! | cause | proof | place |
//! |---|---|---|
//! | the address has left | the lease has ended, and no relay keeps the connection | `accept/group.rs` |
//! | the upstream is gone | its probes cannot connect, and none of its open connections acknowledges a packet | `balance/loss.rs` |
//! | the upstream hangs | no probe and no tunnel has got a byte for a minute | `balance/loss.rs` |
//! | the room or its media has moved | the cluster has agreed on that | `balance/live_rooms.rs` |
//! | one end is silent | a timeout of the specification has passed | `accept/client_io.rs`, `tunnel.rs`, `respond/body.rs` |
//! | the node is full | a much smaller client has sent a request, and no connection with less [`Work`] can give way | `accept/fair_share.rs` |
//! | a client holds too much memory | it was slowed down, and has no connection with less [`Work`] that holds any | `runtime/memory.rs` |

/// What a close would interrupt. Under pressure, the connection with the least gives way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    /// The connection is silent or idle.
    None,
    Request,
    Tunnel,
}
