//! The stream of a client, in cleartext or over TLS.

use super::client_io::ClientIo;
use super::client_socket::ClientSocket;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// A plain or TLS client stream. Every byte passes through [`ClientIo`], which checks the lease.
pub(crate) type ClientStream = Either<ClientIo, Box<TlsStream<ClientIo>>>;

pub(crate) fn socket_of(stream: &ClientStream) -> &ClientSocket {
    match stream {
        Either::Left(io) => &io.socket,
        Either::Right(tls) => &tls.get_ref().0.socket,
    }
}

/// Closes a client's socket with a reset.
pub(crate) fn reset(stream: &ClientStream) {
    socket_of(stream).close(true);
}
