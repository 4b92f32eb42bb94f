//! The address from which each host sends through its default route. Nodes exchange them in pings,
//! because the specification often has only their addresses on a private network.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use twinsite_model::NodeId;

/// Number of address families.
const FAMILIES: usize = 2;

/// The public addresses of each node.
#[derive(Debug, Default)]
pub(crate) struct PublicAddresses(Mutex<BTreeMap<NodeId, Vec<IpAddr>>>);

impl PublicAddresses {
    pub(crate) fn set(&self, node: NodeId, addresses: impl IntoIterator<Item = IpAddr>) {
        let addresses = addresses.into_iter().take(FAMILIES).collect();
        self.0.lock().insert(node, addresses);
    }

    /// Returns the addresses of a node.
    pub(crate) fn of(&self, node: NodeId) -> Vec<IpAddr> {
        self.0.lock().get(&node).cloned().unwrap_or_default()
    }
}
