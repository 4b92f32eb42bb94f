//! State that the tasks of a node share.

use super::Raft;
use super::customers::Customers;
use super::guard::Guard;
use super::redis::RedisHere;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_agents::{AllHands, Brain, Connections, Errands, QuorumWatch, Supervisor};
use twinsite_host::live_credentials::LiveCredentials;
use twinsite_model::{Incarnation, NodeId, NodeName};
use twinsite_proxy::Proxy;
use twinsite_sessions::Sessions;

/// What the tasks of a node share.
pub(super) struct Shared {
    /// This node.
    pub me: NodeId,
    /// Its name.
    pub name: NodeName,
    /// This life.
    pub incarnation: Incarnation,
    /// The consensus.
    pub raft: Raft,
    /// The controller.
    pub brain: Brain,
    /// The other nodes.
    pub peers: crate::peer::Peers,
    /// The places of rooms.
    pub sessions: Sessions,
    /// The connections of floating IPs, here and on the other nodes.
    pub connections: Connections,
    /// The data plane; a witness has none.
    pub proxy: Option<Proxy>,
    /// The line to the guardian; a node that may not own needs none.
    pub guard: Option<Guard>,
    /// The floating IPs that this node may hold.
    pub hands: AllHands,
    /// The providers of routed ones that this host has credentials for.
    pub customers: Customers,
    /// What is known of them.
    pub errands: Errands,
    /// Set when nobody new is to be served at routed ones.
    pub closing: CancellationToken,
    /// Told when something should be reported at once.
    pub report_soon: Arc<Notify>,
    /// What this host has of the Redis of meeting servers.
    pub redis: RedisHere,
    /// The other nodes that answer this one.
    pub peers_heard: Arc<Mutex<BTreeSet<NodeId>>>,
    /// What is known of a quorum.
    pub quorum: QuorumWatch,
    /// What watches over the tasks.
    pub supervisor: Supervisor,
    /// Certificates in use.
    pub credentials: LiveCredentials,
}
