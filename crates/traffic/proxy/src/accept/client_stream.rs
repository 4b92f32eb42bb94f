//! The client stream that HTTP runs on, in cleartext or over TLS.

use super::client_io::ClientIo;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// A plain or TLS client stream. Every byte passes through [`ClientIo`], which checks the lease.
pub(crate) type ClientStream = Either<ClientIo, Box<TlsStream<ClientIo>>>;
