//! When a client last came to each floating IP: a sign that strangers still arrive there. Touched when a connection begins, never by
//! a request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use twinsite_model::FloatingIpName;

/// The newest client of each floating IP, without the nodes of the cluster, which look at the address themselves.
#[derive(Debug, Default)]
pub(crate) struct LastClients(Mutex<Clients>);

#[derive(Debug, Default)]
struct Clients {
    nodes: BTreeSet<IpAddr>,
    came: BTreeMap<FloatingIpName, Instant>,
}

impl LastClients {
    /// Replaces the addresses of the cluster's nodes.
    pub(crate) fn set_nodes(&self, nodes: BTreeSet<IpAddr>) {
        self.clients().nodes = nodes;
    }

    /// Notes a client.
    pub(crate) fn note(&self, ip: &FloatingIpName, client: IpAddr) {
        let mut clients = self.clients();
        if clients.nodes.contains(&client.to_canonical()) {
            return;
        }
        let now = Instant::now();
        match clients.came.get_mut(ip) {
            Some(came) => *came = now,
            None => drop(clients.came.insert(ip.clone(), now)),
        }
    }

    /// Time since the last client came to a floating IP.
    pub(crate) fn age(&self, ip: &FloatingIpName) -> Option<Duration> {
        self.clients().came.get(ip).map(Instant::elapsed)
    }

    fn clients(&self) -> MutexGuard<'_, Clients> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_no_clients() {
        let (clients, ip) = (LastClients::default(), FloatingIpName::new("public").unwrap());
        clients.set_nodes(["10.1.0.1".parse().unwrap()].into());
        clients.note(&ip, "::ffff:10.1.0.1".parse().unwrap());
        assert_eq!(clients.age(&ip), None);
        clients.note(&ip, "192.0.2.7".parse().unwrap());
        assert!(clients.age(&ip).is_some());
    }
}
