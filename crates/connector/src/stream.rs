//! A connection to an upstream, in cleartext or over TLS.

use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

/// A plain TCP stream or a TLS stream.
pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;
