//! A connection to an upstream, in cleartext or over TLS.

use crate::transit::Link;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

/// The left side is a direct TCP connection, which callers may use without further layers.
pub type Socket = Either<TcpStream, Either<UnixStream, Link>>;

pub type Stream = Either<Socket, Box<TlsStream<Socket>>>;

/// Returns the TCP connection that leaves this host. With transit, it leads to a node.
pub fn tcp_connection(socket: &Socket) -> Option<&TcpStream> {
    match socket {
        Either::Left(direct) => Some(direct),
        Either::Right(Either::Left(_)) => None,
        Either::Right(Either::Right(transit)) => Some(transit.tcp()),
    }
}

/// Whether that TCP connection ends at the target's host. Only then do its acknowledgements show that
/// this host lives.
pub fn ends_at_target_host(socket: &Socket) -> bool {
    !matches!(socket, Either::Right(Either::Right(transit)) if !transit.is_same_host)
}
