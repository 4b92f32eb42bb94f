//! The stream of a client, in cleartext or over TLS.

use super::client_io::ClientIo;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// A plain or TLS client stream. Every byte passes through [`ClientIo`], which checks the lease.
pub(crate) type ClientStream = Either<ClientIo, Box<TlsStream<ClientIo>>>;

/// Closes a client's socket with a reset.
pub(crate) fn reset(stream: &ClientStream) {
    match stream {
        Either::Left(io) => io.socket.close(true),
        Either::Right(tls) => tls.get_ref().0.socket.close(true),
    }
}
