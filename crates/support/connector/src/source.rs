//! The source address of connections within the cluster.
//!
//! The firewalls of the other hosts admit only the addresses in the specification. But a host may
//! have more, for example from router advertisements, and the kernel may prefer those.

use parking_lot::Mutex;
use socket2::SockRef;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};
use tokio::net::{TcpSocket, TcpStream};
use twinsite_model::transit::is_public;

/// Time for which a choice is reused. Asking the kernel takes four system calls.
const CHOICE_LIFETIME: Duration = Duration::from_secs(1);

/// `None` in a process that is no node, and in a demo on loopback.
static SELECTOR: Mutex<Option<Selector>> = Mutex::new(None);

/// Who chooses the source address of a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Source {
    /// The target may be behind the cluster's firewall.
    #[default]
    Admitted,
    /// The target is an external service, which may expect the host's usual address.
    Kernel,
}

struct Selector {
    /// This node's `peer` address.
    own: IpAddr,
    /// The `peer` addresses of all nodes.
    peers: BTreeSet<IpAddr>,
    /// Whether a connection to each destination must be bound to `own`.
    choices: HashMap<IpAddr, bool>,
    choices_expire_at: Instant,
}

/// Tells this process its node's `peer` address, and those of all nodes.
pub fn set_peers(own: IpAddr, peers: BTreeSet<IpAddr>) {
    *SELECTOR.lock() = (!own.is_loopback()).then(|| Selector {
        own,
        peers,
        choices: HashMap::new(),
        choices_expire_at: Instant::now(),
    });
}

/// Whether this host is behind NAT, and so lacks one of its public addresses.
///
/// Such a host reaches that address from a private one. A booting host has no route yet.
pub fn is_translated(own: SocketAddr) -> bool {
    is_public(own.ip()) && preferred_source(own).is_ok_and(|source| !is_public(source))
}

/// Returns the address at which a server listens for connections to one of this host's addresses.
pub fn listening_address(own: SocketAddr) -> SocketAddr {
    match own {
        _ if !is_translated(own) => own,
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, own.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, own.port()).into(),
    }
}

/// Returns the address at which this process reaches a server. Behind NAT, that is loopback for the
/// node's own public address. Many routers would not send the packets back.
pub fn without_hairpin(server: SocketAddr) -> SocketAddr {
    let is_own = SELECTOR.lock().as_ref().map(|it| it.own) == Some(server.ip());
    match server {
        _ if !is_own || !is_translated(server) => server,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, server.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, server.port()).into(),
    }
}

/// Connects from an address that the other hosts admit.
pub async fn connect(destination: SocketAddr) -> io::Result<TcpStream> {
    let socket = if destination.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    bind(&SockRef::from(&socket), destination);
    socket.connect(destination).await
}

/// Gives a new socket the node's `peer` address, if the kernel would choose a wrong one.
pub fn bind(socket: &SockRef<'_>, destination: SocketAddr) {
    let source = SELECTOR
        .lock()
        .as_mut()
        .and_then(|it| it.source_for(destination));
    let Some(source) = source else {
        return;
    };

    // Without this option, each connection would use up a port for all destinations. The calls fail
    // if the host lacks the address, and the kernel's choice is then the only one.
    drop(bind_without_port(socket, source));
}

fn bind_without_port(socket: &SockRef<'_>, source: IpAddr) -> io::Result<()> {
    nix::sys::socket::setsockopt(
        &**socket,
        nix::sys::socket::sockopt::IpBindAddressNoPort,
        &true,
    )?;
    socket.bind(&SocketAddr::new(source, 0).into())
}

impl Selector {
    fn source_for(&mut self, destination: SocketAddr) -> Option<IpAddr> {
        let now = Instant::now();
        if now >= self.choices_expire_at {
            self.choices.clear();
            self.choices_expire_at = now + CHOICE_LIFETIME;
        }

        let ip = destination.ip();
        let must_bind = self.choices.entry(ip).or_insert_with(|| {
            let preferred = preferred_source(destination);
            preferred.is_ok_and(|it| replaces(self.own, it, ip, self.peers.contains(&ip)))
        });
        must_bind.then_some(self.own)
    }
}

/// Whether the node's `own` address can and should replace the source that the kernel prefers.
///
/// Another node reaches `own`, so its replies arrive. Any other host may have no route to `own`,
/// unless that is in the same network as the preferred address.
fn replaces(own: IpAddr, preferred: IpAddr, destination: IpAddr, is_peer: bool) -> bool {
    let is_on_this_host = preferred == destination;
    if preferred == own || is_on_this_host || own.is_ipv4() != destination.is_ipv4() {
        return false;
    }
    is_peer || are_in_one_network(own, preferred)
}

/// Assumes the usual sizes of a network: /24 and /64.
fn are_in_one_network(one: IpAddr, other: IpAddr) -> bool {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => one.octets()[..3] == other.octets()[..3],
        (IpAddr::V6(one), IpAddr::V6(other)) => one.octets()[..8] == other.octets()[..8],
        _ => false,
    }
}

/// Asks the kernel for its choice. Connecting a UDP socket sends no packet.
fn preferred_source(destination: SocketAddr) -> io::Result<IpAddr> {
    let any = if destination.is_ipv4() {
        IpAddr::from(Ipv4Addr::UNSPECIFIED)
    } else {
        IpAddr::from(Ipv6Addr::UNSPECIFIED)
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(destination)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peer_address_is_used_only_where_replies_can_reach_it() {
        for (own, preferred, destination, is_peer, expected) in [
            ("10.1.0.1", "192.0.2.7", "10.2.0.1", true, true),
            ("10.1.0.1", "10.1.0.99", "10.2.0.11", false, true),
            (
                "2001:db8:1::1",
                "2001:db8:1::a:b",
                "2001:db8:2::9",
                false,
                true,
            ),
            ("10.1.0.1", "10.1.0.1", "10.2.0.1", true, false),
            // A container, and a server on the internet.
            ("10.1.0.1", "172.17.0.1", "172.17.0.2", false, false),
            ("10.1.0.1", "192.0.2.7", "203.0.113.9", false, false),
            // The floating IP at its owner.
            ("10.1.0.1", "10.1.0.100", "10.1.0.100", false, false),
            ("10.1.0.1", "2001:db8:1::1", "2001:db8:2::1", true, false),
        ] {
            let [own, preferred, destination] =
                [own, preferred, destination].map(|it| it.parse().unwrap());
            assert_eq!(
                replaces(own, preferred, destination, is_peer),
                expected,
                "{preferred} to {destination}"
            );
        }
    }
}
