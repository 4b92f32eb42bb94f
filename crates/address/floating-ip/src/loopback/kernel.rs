//! Checks for a listener at a cost that is independent of the number of connections. With tens of
//! thousands of connections, reading `/proc/net/tcp` takes longer than a lease.

use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::SocketAddr;

/// Whether any socket in this network namespace listens on this address. `SO_REUSEADDR` allows
/// binding an address that connections use, but not one with a listener (`inet_csk_get_port` in the
/// kernel).
///
/// An error means that the state is unknown: a port below 1024 needs `CAP_NET_BIND_SERVICE`, and
/// descriptors or memory may have run out.
pub(super) fn any_listener(address: SocketAddr) -> io::Result<bool> {
    match bind(address) {
        Ok(()) => Ok(false),
        Err(error) => match error.kind() {
            io::ErrorKind::AddrInUse => Ok(true),
            // An address that this machine lacks cannot have a listener.
            io::ErrorKind::AddrNotAvailable => Ok(false),
            _ => Err(error),
        },
    }
}

fn bind(address: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use twinsite_test_support::passed_in_own_process;
    use twinsite_test_support::skip;

    #[test]
    fn finds_a_listener_and_no_mere_connection() {
        if passed_in_own_process() {
            return;
        }

        assert!(!any_listener("192.0.2.1:80".parse().unwrap()).unwrap());
        for host in ["127.44.3.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(host) else {
                return skip("this machine has no IPv6");
            };

            let address = listener.local_addr().unwrap();
            assert!(any_listener(address).unwrap());
            let client = TcpStream::connect(address).unwrap();
            let (served, _) = listener.accept().unwrap();
            assert!(any_listener(address).unwrap());

            drop(listener);
            assert!(
                !any_listener(address).unwrap(),
                "a connection is no listener"
            );
            drop((client, served));
            assert!(!any_listener(address).unwrap());
        }
    }
}
