//! The TCP connections of some local addresses, with the data that their peers have acknowledged.
//!
//! The kernel's `sock_diag(7)` lists one address family per request. It calls a socket's local end
//! the source, and the peer the destination.
//!
//! The lists show whether clients still receive data, and whether their connections have closed.

use crate::netlink::kernel::socket::{NetlinkSocket, is_errno};
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{
    ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags, Timer,
};
use netlink_packet_sock_diag::{SockDiagDestroy, SockDiagMessage};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

// Offsets in `struct tcp_info` (`include/uapi/linux/tcp.h`). The structure only grows at its end.
const UNANSWERED_PROBES_AT: usize = 3;
const LAST_ACK_RECV_AT: usize = 56;
const BYTES_ACKED_AT: usize = 120;
/// Time after which the kernel first repeats a SYN-ACK (`TCP_TIMEOUT_INIT`).
const FIRST_RETRANSMIT: Duration = Duration::from_secs(1);

/// A TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenConnection {
    /// This host's end.
    pub local: SocketAddr,
    /// The other end.
    pub peer: SocketAddr,
    /// All bytes that the peer has acknowledged. Only its growth shows that both directions work.
    pub bytes_acked: u64,
    /// Bytes in the kernel's buffer that the peer has not acknowledged yet.
    pub bytes_queued: u32,
    /// Time since the last segment with an acknowledgement, which may be a repeated one.
    pub last_ack_age: Duration,
    /// Whether the socket is bound to a device, as that of a kept connection is.
    pub is_bound: bool,
}

/// Lists the established connections with one of these local addresses. It blocks while the kernel
/// reports all connections of the host.
pub fn open_connections(addresses: &BTreeSet<IpAddr>) -> io::Result<Vec<OpenConnection>> {
    list(addresses, StateFlags::ESTABLISHED, connection)
}

/// Lists the connections of a local address that have unacknowledged data, also those that their
/// program has closed. It blocks too.
pub fn sending_connections(address: IpAddr) -> io::Result<Vec<OpenConnection>> {
    let closed = StateFlags::FIN_WAIT1 | StateFlags::CLOSING | StateFlags::LAST_ACK;
    let states = StateFlags::ESTABLISHED | StateFlags::CLOSE_WAIT | closed;
    list(&BTreeSet::from([address]), states, |response| {
        connection(response).filter(|it| it.bytes_queued > 0)
    })
}

/// Lists the other end and the local user of each established connection of this host. It blocks too.
pub fn established_peers() -> io::Result<Vec<(SocketAddr, u32)>> {
    let all = BTreeSet::from([Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]);
    list(&all, StateFlags::ESTABLISHED, |response| {
        let socket = &response.header.socket_id;
        let ip = socket.destination_address.to_canonical();
        Some(((ip, socket.destination_port).into(), response.header.uid))
    })
}

/// Returns the time since the peer of an established connection last acknowledged a packet. It
/// blocks too.
///
/// A peer with a full window is probed less and less often. It counts as acknowledging until it
/// misses a probe.
pub fn last_ack_age(local: SocketAddr, peer: SocketAddr) -> io::Result<Option<Duration>> {
    let read = |response: &InetResponse| {
        let age = connection(response)
            .filter(|it| it.peer == peer)?
            .last_ack_age;
        let is_window_full = matches!(response.header.timer, Some(Timer::Probe(_)));
        let has_answered = tcp_info(response)?.get(UNANSWERED_PROBES_AT) == Some(&0);
        Some(if is_window_full && has_answered {
            Duration::ZERO
        } else {
            age
        })
    };

    Ok(list_at_port(
        &BTreeSet::from([local.ip()]),
        local.port(),
        StateFlags::ESTABLISHED,
        read,
    )?
    .pop())
}

/// Returns the age of each handshake at a local address that has not lost a packet yet. The port 0
/// stands for all ports. It blocks too.
pub(crate) fn handshake_ages(address: SocketAddr) -> io::Result<Vec<Duration>> {
    list_at_port(
        &BTreeSet::from([address.ip()]),
        address.port(),
        StateFlags::SYN_RECV,
        |response| match response.header.timer {
            Some(Timer::Retransmit(left, 0)) => Some(FIRST_RETRANSMIT.saturating_sub(left)),
            _ => None,
        },
    )
}

/// Lists the local end and the client of each handshake at these local addresses whose SYN-ACK had
/// to be repeated. It blocks too.
pub fn stalled_handshakes(addresses: &BTreeSet<IpAddr>) -> io::Result<Vec<(SocketAddr, IpAddr)>> {
    list(addresses, StateFlags::SYN_RECV, |response| {
        let socket = &response.header.socket_id;
        let local = (socket.source_address, socket.source_port).into();
        let is_repeated = matches!(response.header.timer, Some(Timer::Retransmit(_, 1..)));
        is_repeated.then_some((local, socket.destination_address))
    })
}

fn list<T>(
    addresses: &BTreeSet<IpAddr>,
    states: StateFlags,
    read: impl Fn(&InetResponse) -> Option<T>,
) -> io::Result<Vec<T>> {
    list_at_port(addresses, 0, states, read)
}

/// Asks the kernel for the TCP sockets in `states` at these local addresses, and returns what
/// `read` extracts from each. The local port 0 and an unspecified address stand for all.
/// An IPv4 address does not match the
/// IPv4-mapped address of a dual-stack socket.
fn list_at_port<T>(
    addresses: &BTreeSet<IpAddr>,
    source_port: u16,
    states: StateFlags,
    read: impl Fn(&InetResponse) -> Option<T>,
) -> io::Result<Vec<T>> {
    let mut socket = NetlinkSocket::open(NETLINK_SOCK_DIAG)?;
    let mut found = Vec::new();
    let has_all = addresses.iter().any(IpAddr::is_unspecified);

    for (family, socket_id) in [
        (AF_INET, SocketId::new_v4()),
        (AF_INET6, SocketId::new_v6()),
    ] {
        let is_family_wanted = addresses
            .iter()
            .any(|address| address.is_ipv4() == (family == AF_INET));
        if !is_family_wanted {
            continue;
        }

        let extensions = ExtensionFlags::INFO;
        let states = states.clone();
        let socket_id = SocketId {
            source_port,
            ..socket_id
        };
        let request = InetRequest {
            family,
            protocol: IPPROTO_TCP,
            extensions,
            states,
            socket_id,
        };

        for response in socket.list(SockDiagMessage::InetRequest(request))? {
            if let SockDiagMessage::InetResponse(response) = response
                && (has_all || addresses.contains(&response.header.socket_id.source_address))
            {
                found.extend(read(&response));
            }
        }
    }
    Ok(found)
}

/// Aborts the connections from some hosts to local servers, and returns their number. It needs
/// `CAP_NET_ADMIN`.
///
/// After a failover, this frees the local meeting servers of the failed node's connections. A
/// server that kept them would take a returning participant for an intruder.
pub fn abort_connections(servers: &[SocketAddr], hosts: &[IpAddr]) -> io::Result<usize> {
    abort(servers, &StateFlags::ESTABLISHED, |peer| {
        hosts.contains(&peer)
    })
}

/// Closes the listeners of another process, and resets the connections in their queues. It needs
/// `CAP_NET_ADMIN`.
///
/// An exiting node process closes its listeners last. Until then they would accept clients that
/// never get a response.
pub fn abort_listeners(servers: &[SocketAddr]) -> io::Result<usize> {
    abort(servers, &StateFlags::LISTEN, |_| true)
}

/// Destroys the TCP sockets in `states` whose local end is among `servers` and whose peer is
/// selected. Returns their number, including those that have closed meanwhile.
fn abort(
    servers: &[SocketAddr],
    states: &StateFlags,
    is_selected_peer: impl Fn(IpAddr) -> bool,
) -> io::Result<usize> {
    let mut socket = NetlinkSocket::open(NETLINK_SOCK_DIAG)?;
    let mut count = 0;

    for (family, any_socket) in [
        (AF_INET, SocketId::new_v4()),
        (AF_INET6, SocketId::new_v6()),
    ] {
        let request_for = |socket_id| {
            SockDiagMessage::InetRequest(InetRequest {
                family,
                protocol: IPPROTO_TCP,
                extensions: ExtensionFlags::empty(),
                states: states.clone(),
                socket_id,
            })
        };

        for response in socket.list(request_for(any_socket))? {
            let SockDiagMessage::InetResponse(response) = response else {
                continue;
            };
            let ends = response.header.socket_id;

            let server = SocketAddr::new(ends.source_address.to_canonical(), ends.source_port);
            if servers.contains(&server)
                && is_selected_peer(ends.destination_address.to_canonical())
            {
                // `ENOENT` means that the socket has closed since the listing.
                match socket.change(SockDiagDestroy::new(request_for(ends)), 0) {
                    Err(error) if !is_errno(&error, Errno::NOENT) => return Err(error),
                    _ => count += 1,
                }
            }
        }
    }
    Ok(count)
}

fn tcp_info(response: &InetResponse) -> Option<&[u8]> {
    response.nlas.iter().find_map(|it| {
        if let Nla::TcpInfo(info) = it {
            Some(&info[..])
        } else {
            None
        }
    })
}

fn connection(response: &InetResponse) -> Option<OpenConnection> {
    let ends = &response.header.socket_id;
    let info = tcp_info(response)?;
    let age = u32::from_ne_bytes(*info.get(LAST_ACK_RECV_AT..)?.first_chunk()?);
    Some(OpenConnection {
        local: SocketAddr::new(ends.source_address, ends.source_port),
        peer: SocketAddr::new(ends.destination_address, ends.destination_port),
        bytes_acked: u64::from_ne_bytes(*info.get(BYTES_ACKED_AT..)?.first_chunk()?),
        bytes_queued: response.header.send_queue,
        last_ack_age: Duration::from_millis(age.into()),
        is_bound: ends.interface_id != 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::time::Instant;

    #[test]
    fn a_peer_with_a_full_window_still_acknowledges() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        stream.set_nonblocking(true).unwrap();
        let local = stream.local_addr().unwrap();
        let peer = stream.peer_addr().unwrap();
        let deadline = Instant::now() + Duration::from_secs(30);
        let is_long_silent =
            |it: &OpenConnection| it.local == local && it.last_ack_age.as_millis() > 450;
        loop {
            while stream.write(&[0; 4096]).is_ok() {}
            let is_silent = open_connections(&BTreeSet::from([local.ip()]))
                .unwrap()
                .iter()
                .any(is_long_silent);

            // The peer's kernel answers at most two probes a second, so it ignores an early one.
            if is_silent && last_ack_age(local, peer).unwrap() == Some(Duration::ZERO) {
                break;
            }

            assert!(
                Instant::now() < deadline,
                "the peer counts as silent between two probes"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}
