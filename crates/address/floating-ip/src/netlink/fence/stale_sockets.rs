//! Destroys the TCP connections that an earlier incarnation left in this kernel.
//!
//! After a process is killed, its kernel retransmits unsent data for minutes, with growing delays.
//! The rules drop that data while the address is blocked. If this host regains the address in that
//! time, a client could read a response under an old token after responses under newer ones.
//!
//! These connections are therefore destroyed before the address is unblocked, while the rules still
//! drop the resulting resets. See `SOCK_DESTROY` in `sock_diag(7)`; it needs Linux 4.5 with
//! `CONFIG_INET_DIAG_DESTROY`.
//!
//! Kept connections are spared. Their sockets are bound to a relay's device, and cannot reach the
//! network.
//!
//! Listing the connections takes milliseconds, because the kernel scans its whole table. A blocked
//! address gains no connections, so the addresses of one takeover share a list.

use super::rules::RELAY_PREFIX;
use crate::netlink::kernel::socket::{NetlinkSocket, is_errno, network_namespace};
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_packet_sock_diag::{SockDiagDestroy, SockDiagMessage};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use parking_lot::Mutex;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The states in which a socket may still send. Excludes listeners and `TIME_WAIT`.
const SENDING_STATES: StateFlags = StateFlags::ESTABLISHED
    .union(StateFlags::SYN_RECV)
    .union(StateFlags::FIN_WAIT1)
    .union(StateFlags::FIN_WAIT2)
    .union(StateFlags::CLOSE_WAIT)
    .union(StateFlags::LAST_ACK)
    .union(StateFlags::CLOSING);

/// Time for which a list is used. A list must expire, because another program may open connections
/// at an address before it becomes a floating IP.
const LIST_LIFETIME: Duration = Duration::from_secs(1);

/// The latest lists, by network namespace and address family.
static LISTS: Mutex<BTreeMap<(u64, u8), ConnectionList>> = Mutex::new(BTreeMap::new());

/// The local addresses that had connections at one time.
struct ConnectionList {
    began: Instant,
    addresses: BTreeSet<IpAddr>,
}

/// Discards the cached lists of connections. Call it after an address was unblocked, because it may
/// have gained connections.
pub(super) fn invalidate_connection_cache() {
    LISTS.lock().clear();
}

/// Destroys the TCP connections with this local address, except the kept ones. Returns their
/// number.
///
/// Call this while the address is blocked. Otherwise the resets reach the clients, and the cached
/// list may lack new connections.
pub(crate) fn destroy_connections(address: IpAddr) -> io::Result<usize> {
    let (family, any_socket) = match address {
        IpAddr::V4(_) => (AF_INET, SocketId::new_v4()),
        IpAddr::V6(_) => (AF_INET6, SocketId::new_v6()),
    };
    let request = |socket_id| {
        SockDiagMessage::InetRequest(InetRequest {
            family,
            protocol: IPPROTO_TCP,
            extensions: ExtensionFlags::empty(),
            states: SENDING_STATES,
            socket_id,
        })
    };

    // A recent list without this address saves the kernel's scan. The lock is held during a scan,
    // so concurrent callers wait for the new list.
    let key = (network_namespace(), family);
    let mut lists = LISTS.lock();
    let list = lists
        .get(&key)
        .filter(|list| list.began.elapsed() < LIST_LIFETIME);
    if list.is_some_and(|list| !list.addresses.contains(&address)) {
        return Ok(0);
    }

    let mut netlink = NetlinkSocket::open(NETLINK_SOCK_DIAG)?;
    let began = Instant::now();
    let sockets = netlink
        .list(request(any_socket))?
        .into_iter()
        .filter_map(|found| match found {
            SockDiagMessage::InetResponse(found) => Some(found.header.socket_id),
            _ => None,
        });
    let sockets: Vec<_> = sockets.collect();
    let addresses = sockets.iter().map(|socket| socket.source_address).collect();
    lists.insert(key, ConnectionList { began, addresses });
    drop(lists);

    let mut destroyed = 0;
    let mut relays = BTreeMap::new();

    // Index 0 means that the socket is bound to no device.
    let mut is_kept = |index| index != 0 && *relays.entry(index).or_insert_with(|| is_relay(index));
    for socket in sockets
        .into_iter()
        .filter(|it| it.source_address == address && !is_kept(it.interface_id))
    {
        match netlink.change(SockDiagDestroy::new(request(socket)), 0) {
            Ok(()) => destroyed += 1,
            // The connection has closed meanwhile.
            Err(error) if is_errno(&error, Errno::NOENT) => {}
            Err(error) => return Err(error),
        }
    }

    Ok(destroyed)
}

fn is_relay(interface: u32) -> bool {
    let socket = std::os::unix::net::UnixDatagram::unbound();
    let name =
        socket.and_then(|socket| Ok(rustix::net::netdevice::index_to_name(socket, interface)?));
    name.is_ok_and(|name| name.starts_with(RELAY_PREFIX))
}
