//! A connection to an upstream, in cleartext or over TLS.

use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

pub type Socket = Either<TcpStream, UnixStream>;

pub type Stream = Either<Socket, Box<TlsStream<Socket>>>;
