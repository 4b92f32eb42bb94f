//! Time of the newest client at each port of a floating IP. Updated per connection, never per request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use twinsite_model::FloatingIpName;

/// The newest client of each floating IP. The cluster's own nodes are excluded, because they probe the address.
#[derive(Debug, Default)]
pub(crate) struct LastClients(Mutex<Clients>);

#[derive(Debug, Default)]
struct Clients {
    nodes: BTreeSet<IpAddr>,
    came: BTreeMap<FloatingIpName, BTreeMap<u16, Instant>>,
}

impl LastClients {
    /// Replaces the addresses of the cluster's nodes.
    pub(crate) fn set_nodes(&self, nodes: BTreeSet<IpAddr>) {
        self.clients().nodes = nodes;
    }

    /// Records a client connection.
    pub(crate) fn note(&self, ip: &FloatingIpName, port: u16, client: IpAddr) {
        let mut clients = self.clients();
        if clients.nodes.contains(&client.to_canonical()) {
            return;
        }
        let now = Instant::now();
        match clients.came.get_mut(ip) {
            Some(ports) => drop(ports.insert(port, now)),
            None => drop(clients.came.insert(ip.clone(), [(port, now)].into())),
        }
    }

    /// Returns the time since the last client connected to each port of a floating IP.
    pub(crate) fn ages(&self, ip: &FloatingIpName) -> BTreeMap<u16, Duration> {
        self.clients().came.get(ip).into_iter().flatten().map(|(port, at)| (*port, at.elapsed())).collect()
    }

    fn clients(&self) -> MutexGuard<'_, Clients> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_do_not_count_as_clients() {
        let (clients, ip) = (LastClients::default(), FloatingIpName::new("public").unwrap());
        clients.set_nodes(["10.1.0.1".parse().unwrap()].into());
        clients.note(&ip, 443, "::ffff:10.1.0.1".parse().unwrap());
        clients.note(&ip, 80, "192.0.2.7".parse().unwrap());
        assert_eq!(clients.ages(&ip).into_keys().collect::<Vec<_>>(), [80]);
    }
}
