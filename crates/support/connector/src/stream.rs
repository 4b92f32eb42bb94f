//! A connection to an upstream, in cleartext or over TLS.

use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

/// A TCP socket or a Unix socket.
pub type Socket = Either<TcpStream, UnixStream>;

/// A plain socket or a TLS stream.
pub type Stream = Either<Socket, Box<TlsStream<Socket>>>;
