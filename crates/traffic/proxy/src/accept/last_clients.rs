//! Time of the newest client at each port of a floating IP. Updated per connection, never per
//! request.

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};
use twinsite_model::FloatingIpName;
use twinsite_model::spec::Cidr;

/// The addresses that distinguish the cluster's own probes and the clients on this host's segments
/// from other clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnNetworks {
    /// All addresses of the cluster, the floating ones included. A connection from one of them is
    /// no client.
    pub cluster: BTreeSet<IpAddr>,
    /// The networks that this host reaches without a router.
    pub segments: Vec<Cidr>,
    /// The segments that only this host reaches, such as those of its containers.
    pub inner: Vec<Cidr>,
}

/// Time since the newest client connected to each port of a floating IP.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientAges {
    /// Of all clients.
    pub any: BTreeMap<u16, Duration>,
    /// Of the clients that came through a router.
    pub routed: BTreeMap<u16, Duration>,
}

/// The newest client of each floating IP.
#[derive(Debug, Default)]
pub(crate) struct LastClients(Mutex<Clients>);

#[derive(Debug, Default)]
struct Clients {
    networks: OwnNetworks,
    by_ip: BTreeMap<FloatingIpName, BTreeMap<u16, Arrivals>>,
}

#[derive(Debug, Clone, Copy)]
struct Arrivals {
    any: Instant,
    routed: Option<Instant>,
}

impl LastClients {
    pub(crate) fn set_networks(&self, networks: OwnNetworks) {
        self.clients().networks = networks;
    }

    /// Whether no other host could send to this client.
    pub(crate) fn is_inner(&self, client: IpAddr) -> bool {
        self.clients()
            .networks
            .inner
            .iter()
            .any(|network| network.contains(client.to_canonical()))
    }

    /// Records a connection whose handshake has completed.
    pub(crate) fn record_connection(&self, ip: &FloatingIpName, port: u16, client: IpAddr) {
        let mut clients = self.clients();
        let client = client.to_canonical();
        if clients.networks.cluster.contains(&client) {
            return;
        }

        let now = Instant::now();
        let segments = &clients.networks.segments;
        let is_on_segment = segments.iter().any(|segment| segment.contains(client));
        let routed = (!is_on_segment).then_some(now);
        let arrivals = Arrivals { any: now, routed };

        let Some(ports) = clients.by_ip.get_mut(ip) else {
            clients.by_ip.insert(ip.clone(), [(port, arrivals)].into());
            return;
        };

        let known = ports.entry(port).or_insert(arrivals);
        *known = Arrivals {
            any: now,
            routed: routed.or(known.routed),
        };
    }

    pub(crate) fn ages(&self, ip: &FloatingIpName) -> ClientAges {
        let clients = self.clients();
        let ports = || clients.by_ip.get(ip).into_iter().flatten();
        ClientAges {
            any: ports()
                .map(|(port, at)| (*port, at.any.elapsed()))
                .collect(),
            routed: ports()
                .filter_map(|(port, at)| Some((*port, at.routed?.elapsed())))
                .collect(),
        }
    }

    fn clients(&self) -> MutexGuard<'_, Clients> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_told_from_the_cluster_and_by_their_distance() {
        let clients = LastClients::default();
        let ip = FloatingIpName::new("public").unwrap();
        let cluster = ["10.1.0.1".parse().unwrap()].into();
        clients.set_networks(OwnNetworks {
            cluster,
            segments: vec!["192.0.2.0/24".parse().unwrap()],
            inner: Vec::new(),
        });
        clients.record_connection(&ip, 443, "::ffff:10.1.0.1".parse().unwrap());
        clients.record_connection(&ip, 80, "192.0.2.7".parse().unwrap());
        clients.record_connection(&ip, 8080, "198.51.100.7".parse().unwrap());
        clients.record_connection(&ip, 8080, "192.0.2.7".parse().unwrap());

        let ages = clients.ages(&ip);
        assert_eq!(ages.any.into_keys().collect::<Vec<_>>(), [80, 8080]);
        assert_eq!(ages.routed.into_keys().collect::<Vec<_>>(), [8080]);
    }
}
