//! Binds the node's own addresses, with one socket for each core.

use crate::error::ProxyError;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::time::Duration;

/// Length of the accept queue of each listener.
pub(crate) const BACKLOG: i32 = 1_024;
/// Unsent bytes that the kernel keeps for a client. By default it keeps 4 MiB, and a few hundred
/// clients that stop reading would use up the TCP memory of the host. All its connections would
/// then lose packets.
const UNSENT_BYTES_MAX: u32 = 128 * 1024;
/// Silence after which the kernel checks whether a client has vanished.
const KEEPALIVE_AFTER: Duration = Duration::from_mins(5);

/// The addresses of an accepted connection. They are read once, because each read is a system call.
#[derive(Clone, Copy)]
pub(crate) struct Endpoints {
    pub(crate) client: SocketAddr,
    pub(crate) server: SocketAddr,
}

impl Endpoints {
    /// Returns `None` if the client has reset the connection.
    pub(crate) fn of(stream: &impl AsFd) -> Option<Self> {
        let socket = SockRef::from(stream);
        Some(Self {
            client: socket.peer_addr().ok()?.as_socket()?,
            server: socket.local_addr().ok()?.as_socket()?,
        })
    }
}

/// Makes the kernel notice a vanished HTTP/2 client within a minute, because its connection may
/// hold many quiet streams.
pub(super) fn watch_http2_client(socket: impl AsFd) {
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(30))
        .with_interval(Duration::from_secs(10))
        .with_retries(3);
    // This fails only if the socket is already broken.
    drop(SockRef::from(&socket).set_tcp_keepalive(&keepalive));
}

/// Sets the socket options of client connections on their listener, from which they inherit them.
pub fn configure_listener(listener: impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(&listener);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER))
}

/// Binds one listener for each core. The kernel spreads connections over them.
pub(crate) fn listeners(address: SocketAddr, cores: usize) -> Result<Vec<TcpListener>, ProxyError> {
    // Bind exclusively first. With `SO_REUSEPORT` from the start, an address held by another
    // twinsite process would be shared.
    drop(listener(address, false)?);
    (0..cores).map(|_| listener(address, true)).collect()
}

pub(crate) fn listener(address: SocketAddr, shared: bool) -> Result<TcpListener, ProxyError> {
    let open = || {
        let socket = Socket::new(
            Domain::for_address(address),
            Type::STREAM,
            Some(Protocol::TCP),
        )?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(shared)?;
        socket.set_nonblocking(true)?;
        configure_listener(&socket)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        Ok(socket.into())
    };
    open().map_err(|source| ProxyError::Bind { address, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_inherit_the_options_of_their_listener() {
        let listener = listener("127.0.0.1:0".parse().unwrap(), false).unwrap();
        listener.set_nonblocking(false).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = Socket::from(listener.accept().unwrap().0);
        assert!(accepted.tcp_nodelay().unwrap() && accepted.keepalive().unwrap());
        assert_eq!(accepted.tcp_notsent_lowat().unwrap(), UNSENT_BYTES_MAX);
        assert_eq!(accepted.tcp_keepalive_time().unwrap(), KEEPALIVE_AFTER);
    }
}
