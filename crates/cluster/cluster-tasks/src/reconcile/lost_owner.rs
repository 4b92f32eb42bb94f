//! Finds the connections that a lost owner has left at this host's meeting instances. An instance
//! that keeps them would take a returning participant for an intruder.
//!
//! Only first entrances carry media.

use crate::address::arrivals::assignment;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use twinsite_model::{FloatingIpName, NodeId, Reason, State};

/// The two ends of the connections to abort.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StaleConnections {
    /// Addresses of all upstreams, except those given by host name. The abort affects only the
    /// sockets on this host.
    pub servers: Vec<SocketAddr>,
    pub clients: Vec<IpAddr>,
}

/// Returns the connections to abort after `ip` has moved away from a silent owner. Returns `None`
/// after any other move, and if that node is in `reachable` or still owns a first entrance.
pub(super) fn stale_connections(
    state: &State,
    ip: &FloatingIpName,
    reachable: &BTreeSet<NodeId>,
) -> Option<StaleConnections> {
    let spec = state.spec.as_ref()?;
    // The calls that entered through a lost second entrance still have media, and an abort would
    // end them.
    if spec.floating_ip(ip)?.joins.is_some() {
        return None;
    }

    let operation =
        assignment(state, ip).filter(|operation| operation.reason == Reason::OwnerSilent)?;
    let lost = spec.node(operation.from.as_ref()?.node)?;
    let mut owners = spec
        .first_entrances()
        .filter_map(|ip| state.owner(&ip.name));
    // A node that responds, or still serves an entrance, may be using its connections.
    if reachable.contains(&lost.id) || owners.any(|owner| owner.node == lost.id) {
        return None;
    }

    // Connections from an IP address that other nodes use too may belong to a living node.
    let is_shared = |host: &IpAddr| {
        host.is_loopback()
            || spec
                .nodes
                .iter()
                .any(|node| node.id != lost.id && node.peer.ip() == *host)
    };
    // The lost node's proxy was the client of these connections, and the upstreams are their
    // servers.
    let clients = lost
        .http
        .iter()
        .chain([&lost.peer])
        .map(SocketAddr::ip)
        .filter(|host| !is_shared(host))
        .collect();

    let servers = spec
        .upstreams
        .iter()
        .filter_map(|upstream| upstream.address.parse().ok())
        .collect();
    Some(StaleConnections { servers, clients })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::{ip, moved_state};
    use std::sync::Arc;
    use twinsite_model::StepResult;

    #[test]
    fn only_a_node_that_is_still_silent_loses_its_connections() {
        let mut state = moved_state(StepResult::TimedOut);
        let clients = |state: &State, reachable: &[u64]| {
            stale_connections(
                state,
                &ip(),
                &reachable.iter().copied().map(NodeId).collect(),
            )
            .map(|stale| stale.clients)
        };
        assert_eq!(clients(&state, &[3]), None, "a planned move");

        Arc::make_mut(&mut state.history[0]).reason = Reason::OwnerSilent;
        let lost = state.spec.as_ref().unwrap().nodes[0].peer.ip();
        assert!(clients(&state, &[3]).unwrap().contains(&lost));
        assert_eq!(clients(&state, &[1, 3]), None);
    }
}
