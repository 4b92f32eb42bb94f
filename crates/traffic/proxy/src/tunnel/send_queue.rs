//! Reads the length of a TCP socket's send queue, through `sock_diag(7)`. The `ioctl` for that
//! number would need unsafe code.

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use socket2::SockRef;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::os::fd::BorrowedFd;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
/// Size of `struct nlmsghdr` and `struct inet_diag_req_v2` together.
const REQUEST_BYTES: u32 = 72;
/// Offset of `nlmsg_type` in a response.
const TYPE_AT: usize = 4;
/// Offset of `idiag_wqueue` in a response.
const SEND_QUEUE_AT: usize = 76;

/// Returns the number of written bytes that the peer has not acknowledged. `None` means that the
/// connection has ended, or that the kernel does not tell.
pub(super) fn unacknowledged_bytes(socket: BorrowedFd<'_>) -> Option<u32> {
    let request = request(&SockRef::from(&socket))?;
    let kernel = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )
    .ok()?;

    // The kernel responds within the call that sends the request.
    let mut response = [0; SEND_QUEUE_AT + 4];
    rustix::net::send(&kernel, &request, SendFlags::DONTWAIT).ok()?;
    rustix::net::recv(&kernel, &mut response, RecvFlags::DONTWAIT).ok()?;

    let is_found = response[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    let bytes = u32::from_ne_bytes(*response.last_chunk()?);
    is_found.then_some(bytes)
}

fn request(socket: &SockRef<'_>) -> Option<Vec<u8>> {
    let peer = socket.peer_addr().ok()?;
    let family = u8::try_from(peer.family()).ok()?;
    let peer = peer.as_socket()?;
    let local = socket.local_addr().ok()?.as_socket()?;
    // A kept connection is bound to a device. This option is the same for IPv6.
    let device = socket.device_index_v4().ok().flatten();
    // Without the cookie, the kernel would describe the listener of a connection that has ended.
    let cookie = socket.cookie().ok()?;

    let mut request = Vec::new();
    request.extend(REQUEST_BYTES.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    request.extend([0; 8]); // sequence number and sender

    request.extend([family, IPPROTO_TCP, 0, 0]);
    request.extend(u32::MAX.to_ne_bytes()); // in any state

    request.extend(local.port().to_be_bytes());
    request.extend(peer.port().to_be_bytes());
    request.extend(padded_ip(local));
    request.extend(padded_ip(peer));
    request.extend(device.map_or(0, NonZeroU32::get).to_ne_bytes());
    request.extend((cookie as u32).to_ne_bytes());
    request.extend(((cookie >> 32) as u32).to_ne_bytes());
    Some(request)
}

fn padded_ip(address: SocketAddr) -> [u8; 16] {
    match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsFd;
    use twinsite_test_support::until;

    #[tokio::test]
    async fn the_queue_is_known_until_the_connection_ends() {
        for address in ["127.0.0.1:0", "[::ffff:127.0.0.1]:0"] {
            let listener = TcpListener::bind(address).unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (mut server, _) = listener.accept().unwrap();
            assert_eq!(unacknowledged_bytes(server.as_fd()), Some(0));

            SockRef::from(&server).bind_device(Some(b"lo")).unwrap();
            server.set_nonblocking(true).unwrap();
            while server.write(&[0; 8_192]).is_ok() {}
            assert!(unacknowledged_bytes(server.as_fd()) > Some(0));

            drop(client);
            until("the reset", || {
                unacknowledged_bytes(server.as_fd()).is_none()
            })
            .await;
        }
    }
}
