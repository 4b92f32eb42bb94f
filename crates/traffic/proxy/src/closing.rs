//! The rule for every close that neither end has asked for: **closing a working connection needs
//! proof**.
//!
//! Each cause has its proof:
//!
//! - **The address has left** (`accept/group.rs`): the lease has ended, and no relay keeps the
//!   connection.
//! - **The upstream is gone** (`balance/loss.rs`): its probes cannot connect, and none of its open
//!   connections acknowledges a packet.
//! - **The upstream hangs** (`balance/loss.rs`): no probe and no tunnel has got a byte for a
//!   minute.
//! - **A TCP session has lost its server** (`route/table/sessions.rs`): the specification or the
//!   node's orders for a route with `primary_only` exclude it.
//! - **The room or its media has moved** (`balance/live_rooms.rs`): the cluster has agreed on that.
//! - **One end is silent** (`accept/client_timeouts.rs`, `tunnel.rs`, `respond/body.rs`): a
//!   timeout of the specification has passed.
//! - **The node is full** (`accept/fair_share.rs`): a much smaller client has sent a request, and
//!   no connection with less [`Work`] can give way.
//! - **A client holds too much memory** (`runtime/memory.rs`): it was slowed down, and has no
//!   connection with less [`Work`] that holds any.

/// What a close would interrupt. Under pressure, the connection with the least gives way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    /// The connection is silent or idle.
    None,
    Request,
    Tunnel,
}
