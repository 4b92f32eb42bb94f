//! The *writer*: the one server that the clients of a route with `primary_only` use.
//!
//! A change has two steps. The leader *chooses* a server, and every node closes the connections to
//! the others. The leader then *activates* the choice, and the server gets connections.

use crate::ids::{Revision, RouteName, UpstreamName};
use crate::time::BootTime;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time for which a node relies on a writer that a quorum has confirmed. The leader waits this long
/// for a node that does not acknowledge a choice. All versions must agree on this value.
pub const WRITER_PERMIT: Duration = Duration::from_secs(3);

/// Time for which connections outlast a missing response, of their server or of the cluster.
pub const WRITER_PATIENCE: Duration = Duration::from_secs(10);

/// The cluster's choice for one route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Writer {
    pub upstream: UpstreamName,
    /// The revision of the choice.
    pub chosen: Revision,
    /// Whether the other servers have lost their clients, so that this server gets connections.
    pub is_active: bool,
}

/// A node's orders to its proxy, for each route with `primary_only`.
pub type WriterOrders = BTreeMap<RouteName, WriterOrder>;

/// What one node does with the clients of one route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriterOrder {
    pub new_clients: NewClients,
    /// The addresses of the servers whose connections must end.
    pub deposed: BTreeSet<String>,
}

/// The treatment of new connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewClients {
    /// They go to this server. The deadline covers a node that stalls.
    Connect {
        upstream: UpstreamName,
        until: BootTime,
    },
    /// They wait, because a writer is expected soon.
    Wait,
    Reset,
}
