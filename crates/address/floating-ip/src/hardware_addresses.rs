//! The hardware addresses of the cluster's hosts. They tell a successor's claim of a floating IP
//! from a stranger's.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use twinsite_model::{HardwareAddress, NodeId};

/// Number of addresses that are kept for a host. A host with containers can have thousands.
const ADDRESSES_MAX: usize = 16;

/// The hardware addresses of each node. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct HardwareAddresses(Arc<Mutex<BTreeMap<NodeId, Vec<HardwareAddress>>>>);

impl HardwareAddresses {
    pub fn set(&self, node: NodeId, addresses: impl IntoIterator<Item = HardwareAddress>) {
        let addresses = addresses.into_iter().take(ADDRESSES_MAX).collect();
        self.0.lock().insert(node, addresses);
    }

    pub fn of(&self, node: NodeId) -> Vec<HardwareAddress> {
        self.0.lock().get(&node).cloned().unwrap_or_default()
    }

    /// Forgets the nodes that have left the cluster. Their hosts are strangers now.
    pub fn retain(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.0.lock().retain(|node, _| is_member(node));
    }

    pub(crate) fn contains(&self, address: HardwareAddress) -> bool {
        self.0.lock().values().any(|known| known.contains(&address))
    }
}

/// Returns the hardware addresses of this host's interfaces. The call may block.
pub fn own_hardware_addresses() -> Vec<HardwareAddress> {
    let mut interfaces = pnet_datalink::interfaces();
    interfaces.retain(|interface| interface.is_up() && !interface.is_loopback());
    // The host's own cards come before those of its containers.
    interfaces.sort_by_key(|interface| {
        (
            !interface.ips.iter().any(|it| it.ip().is_ipv4()),
            interface.index,
        )
    });

    let addresses = interfaces.iter().filter_map(|interface| interface.mac);
    addresses.map(|mac| HardwareAddress(mac.octets())).collect()
}
