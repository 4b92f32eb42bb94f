//! The steps before HTTP on a connection: the PROXY protocol header from a load balancer, and the TLS handshake.

use super::client_io::{ClientIo, ClientTimeouts};
use super::client_stream::ClientStream;
use super::proxy_protocol::{self, ProxyProtocolError};
use super::tls::{ACME_TLS, HTTP_2, Tls};
use crate::observe::outcomes::{ABANDONED_AFTER, Outcome, OutcomeCounters, OutcomeKey, OutcomeScope};
use rustls::HandshakeKind;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use twinsite_model::spec::Cidr;

/// The first line from a client that uses HTTP/2 without TLS (RFC 9113 section 3.3).
const HTTP_2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";

/// A connection on which HTTP can begin.
pub(crate) struct NegotiatedConnection {
    pub(crate) edge: ClientStream,
    /// The client's address. For a load balancer's own connections, the balancer's address.
    pub(crate) client: SocketAddr,
    /// Whether HTTP/2 was negotiated.
    pub(crate) is_http2: bool,
}

/// Reasons for which the handshake fails. The connection is then closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error(transparent)]
    ProxyProtocol(#[from] ProxyProtocolError),
    #[error("TLS handshake failed: {0}")]
    Tls(io::Error),
    #[error(transparent)]
    Read(io::Error),
    /// The handshake itself was the response (RFC 8737 section 4).
    #[error("the client was a certificate authority")]
    Challenge,
}

/// Reads the PROXY protocol header if the peer is a load balancer, then runs the TLS handshake if `tls` is set.
pub(crate) async fn handshake(
    mut io: ClientIo,
    peer: SocketAddr,
    balancers: &[Cidr],
    tls: Option<&Tls>,
    outcomes: &OutcomeCounters,
) -> Result<NegotiatedConnection, HandshakeError> {
    let mut client = peer;
    if balancers.iter().any(|prefix| prefix.contains(peer.ip().to_canonical())) {
        let named = proxy_protocol::read(&mut io).await.inspect_err(|_| count_failure("proxy_protocol"))?;
        client = named.unwrap_or(peer);
    }
    let Some(tls) = tls else {
        let is_http2 = io.begins_with(HTTP_2_PREFACE).await.map_err(HandshakeError::Read)?;
        return Ok(NegotiatedConnection { edge: ClientStream::Left(io), client, is_http2 });
    };
    let key = OutcomeKey { scope: OutcomeScope::Handshakes, client: client.ip().to_canonical() };
    let mut stall = StallGuard { outcomes, key, connection: Some(Arc::clone(&io.waiting)) };
    let accepted = tls.acceptor().accept(io).await;
    // A protocol error or an alert is a scanner's usual result.
    if accepted.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::InvalidData) {
        stall.connection = None;
    }
    let stream = accepted.map_err(|error| {
        count_failure("tls");
        HandshakeError::Tls(error)
    })?;
    let session = stream.get_ref().1;
    if session.alpn_protocol() == Some(ACME_TLS) {
        return Err(HandshakeError::Challenge);
    }
    outcomes.record(key, Outcome::Served);
    let kind = if session.handshake_kind() == Some(HandshakeKind::Resumed) { "resumed" } else { "full" };
    metrics::counter!("twinsite_tls_handshakes_total", "kind" => kind).increment(1);
    let is_http2 = session.alpn_protocol() == Some(HTTP_2);
    Ok(NegotiatedConnection { edge: ClientStream::Right(Box::new(stream)), client, is_http2 })
}

/// Counts a TLS handshake that ends after a long wait for the client's reply. The proxy's large packets may be lost.
struct StallGuard<'a> {
    outcomes: &'a OutcomeCounters,
    key: OutcomeKey,
    /// `None` once the client has replied.
    connection: Option<Arc<ClientTimeouts>>,
}

impl Drop for StallGuard<'_> {
    fn drop(&mut self) {
        // The proxy writes only after a `ClientHello`, so a port scan does not count.
        let age = self.connection.as_ref().and_then(|connection| connection.age_if_written());
        if age.is_some_and(|age| age >= ABANDONED_AFTER) {
            self.outcomes.record(self.key, Outcome::Late);
        }
    }
}

fn count_failure(what: &'static str) {
    metrics::counter!("twinsite_proxy_greetings_failed_total", "what" => what).increment(1);
}
