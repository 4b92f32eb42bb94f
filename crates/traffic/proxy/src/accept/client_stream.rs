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

/// Whether closing the socket cannot replace a shutdown. Only a shutdown sends the `close_notify`
/// of TLS, and waits for a running handover.
pub(crate) fn needs_shutdown(stream: &ClientStream) -> bool {
    match stream {
        Either::Left(io) => io.is_in_handover(),
        Either::Right(_) => true,
    }
}

/// Closes a client's socket with a reset.
pub(crate) fn reset(stream: &ClientStream) {
    socket_of(stream).close(true);
}
