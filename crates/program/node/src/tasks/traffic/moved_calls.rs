//! Notices that an address has arrived at another node, where some forwarded calls cannot continue.

use crate::tasks::address::relay::HostRelay;
use std::collections::BTreeMap;
use std::time::Instant;
use twinsite_cluster_tasks::{Arrival, Arrivals};
use twinsite_model::{FloatingIpName, NodeId, State};

/// The node at which each address last arrived.
#[derive(Debug, Default)]
pub(crate) struct MovedCalls(BTreeMap<FloatingIpName, Location>);

#[derive(Debug)]
struct Location {
    node: NodeId,
    /// Time at which another node was first seen as the owner.
    leaving_since: Option<Instant>,
}

impl MovedCalls {
    /// Reconnects the stranded participants of each address that has moved since the last pass.
    pub(crate) fn follow(
        &mut self,
        state: &State,
        arrivals: &Arrivals,
        host: &HostRelay,
        me: NodeId,
    ) {
        for ip in state
            .spec
            .iter()
            .filter(|spec| spec.media.forward)
            .flat_map(|spec| spec.service_ips())
        {
            let owner = state.owner(&ip.name).map(|owner| owner.node);
            let (Some(address), Some(node)) = (ip.address, owner) else {
                continue;
            };

            let known = self.0.entry(ip.name.clone()).or_insert(Location {
                node,
                leaving_since: None,
            });
            if known.node == node {
                known.leaving_since = None;
                continue;
            }

            let since = *known.leaving_since.get_or_insert_with(Instant::now);
            if arrivals.of(&ip.name) != Arrival::Pending {
                *known = Location {
                    node,
                    leaving_since: None,
                };
                // The calls that began at the new owner have always used it.
                host.reconnect_stranded(address, |tunnel| node != me || tunnel.opened < since);
            }
        }
    }
}
