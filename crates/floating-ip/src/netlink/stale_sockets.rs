//! Destroys the TCP connections that an earlier incarnation left in this kernel.
//!
//! After a process is killed, its kernel retransmits unsent data for minutes, with growing delays. The rules
//! drop that data while the address is blocked. If this host regains the address in that time, a client could
//! read a response under an old token after responses under newer ones. A drill showed this 27 s after the
//! write and 8 s after the next token.
//!
//! These connections are therefore destroyed before the address is unblocked, while the rules still drop the
//! resulting resets. See `SOCK_DESTROY` in `sock_diag(7)`; it needs Linux 4.5 with
//! `CONFIG_INET_DIAG_DESTROY`.

use super::socket::{NetlinkSocket, is_errno};
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_packet_sock_diag::{SockDiagDestroy, SockDiagMessage};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use rustix::io::Errno;
use std::io;
use std::net::IpAddr;

/// The states in which a socket may still send. Excludes listeners and `TIME_WAIT`.
const MAY_SPEAK: StateFlags = StateFlags::ESTABLISHED
    .union(StateFlags::SYN_RECV)
    .union(StateFlags::FIN_WAIT1)
    .union(StateFlags::FIN_WAIT2)
    .union(StateFlags::CLOSE_WAIT)
    .union(StateFlags::LAST_ACK)
    .union(StateFlags::CLOSING);

/// Destroys every TCP connection with this local address, and returns their number.
pub(super) fn destroy_connections(address: IpAddr) -> io::Result<usize> {
    let mut line = NetlinkSocket::open(NETLINK_SOCK_DIAG)?;
    let (family, anything) = match address {
        IpAddr::V4(_) => (AF_INET, SocketId::new_v4()),
        IpAddr::V6(_) => (AF_INET6, SocketId::new_v6()),
    };
    let about = |socket_id| {
        SockDiagMessage::InetRequest(InetRequest {
            family,
            protocol: IPPROTO_TCP,
            extensions: ExtensionFlags::empty(),
            states: MAY_SPEAK,
            socket_id,
        })
    };
    let mut broken_off = 0;
    for found in line.list(about(anything))? {
        let SockDiagMessage::InetResponse(found) = found else { continue };
        let socket = found.header.socket_id;
        if socket.source_address != address {
            continue;
        }
        match line.change(SockDiagDestroy::new(about(socket)), 0) {
            Ok(()) => broken_off += 1,
            // The connection has closed meanwhile.
            Err(error) if is_errno(&error, Errno::NOENT) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(broken_off)
}
