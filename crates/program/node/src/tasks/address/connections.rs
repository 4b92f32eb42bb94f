//! Connects the replication of client connections to this node. The proxy's connections go to
//! possible successors, and received ones go to the local floating IP driver.

use crate::peer::PeerClient;
use crate::tasks::Raft;
use crate::tasks::shared::NodeShared;
use std::net::IpAddr;
use twinsite_cluster_tasks::{
    ChangedConnections, ConnectionReplicator, OpenConnections, SyncTargets,
};
use twinsite_floating_ip::{ConnectionTuple, Flow};
use twinsite_model::spec::ProviderKind;
use twinsite_model::{FloatingIpName, NodeId, Token};
use twinsite_proxy::{ConnectionChanges, Proxy};

/// Environment variable that disables tickle ACKs when set to `off`, for drills that measure their
/// effect.
const TICKLE_VARIABLE: &str = "TWINSITE_TICKLE_ACKS";

/// Creates the task that replicates this node's connections to its peers.
pub(crate) fn replicator(
    shared: &NodeShared,
    proxy: Proxy,
) -> ConnectionReplicator<ProxyConnections, Successors, PeerClient> {
    ConnectionReplicator {
        connections: shared.connections.clone(),
        source: ProxyConnections(proxy),
        listeners: Successors {
            me: shared.node.me,
            raft: shared.node.raft.clone(),
        },
        way: shared.node.peers.clone(),
    }
}

/// Returns a lookup of the connections that were open at an address under tokens before a given
/// one. It omits kept connections.
pub(crate) fn inherited_connections(
    ip: &FloatingIpName,
    address: IpAddr,
    shared: &NodeShared,
) -> impl Fn(Token) -> Vec<ConnectionTuple> + Send + Sync + use<> {
    let ip = ip.clone();
    let connections = shared.connections.clone();
    let relay = shared.relay.as_ref().map(|host| host.relay.clone());

    let is_off = std::env::var(TICKLE_VARIABLE).is_ok_and(|value| value == "off");
    if is_off {
        tracing::warn!(
            %ip,
            "{TICKLE_VARIABLE}=off: clients get no tickle ACK when their owner is gone"
        );
    }

    move |token| {
        if is_off {
            return Vec::new();
        }

        let mut earlier = connections.before(&ip, token);
        if let Some(relay) = &relay {
            earlier.retain(|&tuple| !relay.diverts(Flow { address, tuple }));
        }
        earlier
    }
}

/// Exposes the proxy's open connections.
pub(crate) struct ProxyConnections(Proxy);

impl OpenConnections for ProxyConnections {
    fn changed(&self) -> Vec<ChangedConnections> {
        let changed = self.0.changed_connections().into_iter().map(
            |ConnectionChanges {
                 ip,
                 token,
                 connections,
             }| {
                let connection =
                    |((client, port), is_open)| (ConnectionTuple::new(client, port), is_open);
                ChangedConnections {
                    ip,
                    token,
                    connections: connections.into_iter().map(connection).collect(),
                }
            },
        );
        changed.collect()
    }

    fn served(&self) -> Vec<(FloatingIpName, Token)> {
        self.0.served()
    }
}

/// Lists the other nodes that may hold an address, if its provider supports tickle ACKs.
pub(crate) struct Successors {
    me: NodeId,
    raft: Raft,
}

impl SyncTargets for Successors {
    fn of(&self, ip: &FloatingIpName) -> Vec<NodeId> {
        let state = self.raft.state();
        let Some(spec) = &state.spec else {
            return Vec::new();
        };
        let Some(ip) = spec
            .floating_ip(ip)
            .filter(|ip| ip.provider != ProviderKind::Loopback && ip.reach().needs_relay())
        else {
            return Vec::new();
        };

        spec.candidates(ip)
            .map(|node| node.id)
            .filter(|node| *node != self.me)
            .collect()
    }
}
