//! The first steps on a connection: the PROXY protocol header from a load balancer, the choice of a
//! TCP route, and TLS.
//!
//! The larger steps are boxed, so that a connection does not keep their memory.

use super::client_hello::{self, Hello, HelloError};
use super::client_io::ClientIo;
use super::client_stream::ClientStream;
use super::client_timeouts::ClientTimeouts;
use super::listeners::Endpoints;
use super::port_role::PortRole;
use super::proxy_protocol::{self, ProxyProtocolError};
use super::tls::{ACME_TLS, HTTP_2};
use crate::observe::outcomes::{
    ABANDONED_AFTER, Outcome, OutcomeCounters, OutcomeKey, OutcomeScope,
};
use crate::runtime::context::Core;
use rustls::HandshakeKind;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use twinsite_model::RouteName;
use twinsite_model::spec::{Cidr, TlsMode};

/// The first line from a client that uses HTTP/2 without TLS (RFC 9113 section 3.3).
const HTTP_2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";

/// Number of TLS handshakes that a core begins before it goes on with its other connections. In a
/// rush, all handshakes would otherwise advance together, and end too late together.
pub(crate) const HANDSHAKE_TURNS: usize = 16;

/// The protocol that serves a connection.
pub(crate) enum Protocol {
    Http1,
    Http2,
    Tcp(RouteName),
}

/// A connection whose protocol can begin.
pub(crate) struct NegotiatedConnection {
    /// `Left` is the raw stream, and `Right` one whose TLS this node terminates.
    pub(crate) stream: ClientStream,
    /// The client's address. For a load balancer's own connections, the balancer's address.
    pub(crate) client: SocketAddr,
    pub(crate) protocol: Protocol,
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
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error("the port's TCP route was removed")]
    NoRoute,
}

/// Reads the PROXY protocol header if the peer is one of the `balancers`. Then chooses a TCP route
/// or an HTTP version, and terminates TLS where that choice needs it.
///
/// The caller enforces `deadline`. It is passed here only so that a late `ClientHello` gets its own
/// log line.
pub(crate) async fn handshake(
    core: &Core,
    mut io: ClientIo,
    Endpoints {
        client: peer,
        server,
    }: Endpoints,
    role: PortRole,
    balancers: &[Cidr],
    deadline: Instant,
) -> Result<NegotiatedConnection, HandshakeError> {
    let mut client = peer;
    let is_balancer = balancers
        .iter()
        .any(|prefix| prefix.contains(peer.ip().to_canonical()));
    if is_balancer {
        let named = Box::pin(proxy_protocol::read(&mut io))
            .await
            .inspect_err(|_| count_failure("proxy_protocol"))?;

        // The header of a balancer's own health check names no client.
        client = named.unwrap_or(peer);
    }

    let http = |is_http2| {
        if is_http2 {
            Protocol::Http2
        } else {
            Protocol::Http1
        }
    };

    // Only a port with TCP routes needs a `Hello`, which chooses among them.
    let hello = match role {
        PortRole::Http => {
            let has_preface = io.begins_with(HTTP_2_PREFACE).await;
            let protocol = http(has_preface.map_err(HandshakeError::Read)?);
            return Ok(NegotiatedConnection {
                stream: ClientStream::Left(io),
                client,
                protocol,
            });
        }
        PortRole::Https => None,
        // Without TLS, there is no server name, so the port alone chooses the route.
        PortRole::Tcp => Some(Hello::default()),
        PortRole::SharedTls => Some(Box::pin(client_hello::read(&mut io, client, deadline)).await?),
    };

    let route = hello.and_then(|hello| {
        Some(Arc::clone(
            &core.table().tcp_route(server.port(), &hello)?.spec,
        ))
    });

    // On a TLS port, a connection that no TCP route takes is HTTPS.
    let (stream, protocol) = match route {
        None if role == PortRole::Tcp => return Err(HandshakeError::NoRoute),
        None => {
            let stream = Box::pin(accept_tls(io, client, core.tls.acceptor(), core)).await?;
            let protocol = http(stream.get_ref().1.alpn_protocol() == Some(HTTP_2));
            (ClientStream::Right(stream), protocol)
        }
        Some(route) if route.tls == Some(TlsMode::Terminate) => {
            let acceptor = core.tls.acceptor_for(&route.alpn);
            let stream = Box::pin(accept_tls(io, client, &acceptor, core)).await?;
            (
                ClientStream::Right(stream),
                Protocol::Tcp(route.name.clone()),
            )
        }
        // Any TLS passes through to the upstream.
        Some(route) => (ClientStream::Left(io), Protocol::Tcp(route.name.clone())),
    };

    Ok(NegotiatedConnection {
        stream,
        client,
        protocol,
    })
}

/// Runs the TLS handshake, and counts its outcome.
///
/// The outcomes count per client address. The counts feed the alarm about failing clients, which
/// compares stalled handshakes (`Late`) with completed ones (`Served`).
///
/// The handshake of an ACME challenge succeeds but returns an error, so that the connection closes.
async fn accept_tls(
    mut io: ClientIo,
    client: SocketAddr,
    acceptor: &TlsAcceptor,
    core: &Core,
) -> Result<Box<TlsStream<ClientIo>>, HandshakeError> {
    // A silent client gets no turn.
    io.first_bytes().await.map_err(HandshakeError::Read)?;
    let turn = core.handshake_turns.acquire();
    let turn = io.timeouts.without_head_timeout(turn).await;

    let outcomes = &core.outcomes;
    let key = OutcomeKey {
        scope: OutcomeScope::Handshakes,
        client: client.ip().to_canonical(),
    };

    // The caller's timeout drops this future, so only a guard can count a stalled handshake.
    let mut stall = StallGuard {
        outcomes,
        key,
        connection: Some(Rc::clone(&io.timeouts)),
    };

    // The first poll answers the `ClientHello`. The turn ends when the core has looked for other
    // work, so no client can hold it.
    let end_of_turn = async {
        tokio::task::yield_now().await;
        drop(turn);
    };
    let (accepted, ()) = tokio::join!(biased; acceptor.accept(io), end_of_turn);

    // A client that has replied has not stalled. That includes a protocol error or an alert
    // (`InvalidData`), which is a scanner's usual result.
    let has_replied = match &accepted {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::InvalidData,
    };
    if has_replied {
        stall.connection = None;
    }

    let stream = accepted.map_err(|error| {
        count_failure("tls");
        HandshakeError::Tls(error)
    })?;
    let session = stream.get_ref().1;

    // A certificate authority only wanted to see the challenge certificate, and sends no request.
    if session.alpn_protocol() == Some(ACME_TLS) {
        return Err(HandshakeError::Challenge);
    }

    outcomes.record(key, Outcome::Served);
    let kind = if session.handshake_kind() == Some(HandshakeKind::Resumed) {
        "resumed"
    } else {
        "full"
    };
    metrics::counter!("twinsite_tls_handshakes_total", "kind" => kind).increment(1);
    Ok(Box::new(stream))
}

/// Counts a TLS handshake that ends after a long wait for the client's reply. The proxy's large
/// packets may be lost.
struct StallGuard<'a> {
    outcomes: &'a OutcomeCounters,
    key: OutcomeKey,
    /// `None` disarms the guard, once the client has replied.
    connection: Option<Rc<ClientTimeouts>>,
}

impl Drop for StallGuard<'_> {
    fn drop(&mut self) {
        // The proxy writes only after a `ClientHello`, so a port scan does not count.
        let age = self
            .connection
            .as_ref()
            .and_then(|connection| connection.age_if_written());
        if age.is_some_and(|age| age >= ABANDONED_AFTER) {
            self.outcomes.record(self.key, Outcome::Late);
        }
    }
}

pub(super) fn count_failure(what: &'static str) {
    metrics::counter!("twinsite_proxy_greetings_failed_total", "what" => what).increment(1);
}
