//! Opens connections.

use crate::discovery::{Http2SupportCache, speaks_http2};
use crate::dns_cache::{DnsCache, Retention, refresh};
use crate::half_open::{connect_for_request, connect_half_open};
use crate::proxy_header::{self, ClientEndpoints};
use crate::source::{self, Source};
use crate::stream::{Socket, Stream};
use crate::target::ConnectTarget;
use crate::transit::{self, Patience, Route, TransitClient};
use crate::trust::TlsConfigCache;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use twinsite_model::dial::DialMap;
use twinsite_model::spec::{ProxyProtocol, UpstreamProtocol, unix_socket};

/// Time after which the next address of a name is tried in parallel (RFC 8305 section 8).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Pause between two attempts at a Unix socket whose queue is full.
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(50);

/// The intended use of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Ordinary requests and responses. The caller must send or close first, because that completes
    /// the server's side of the handshake.
    Requests,
    /// The same for a protocol upgrade, which always uses HTTP/1.1.
    Upgrade,
    /// The same for gRPC, which never falls back from HTTP/2 to HTTP/1.1.
    Grpc,
    /// Only shows that a cleartext target listens. Its server accepts no TCP connection, if the
    /// caller drops the stream immediately.
    Probe,
    /// Any protocol, in which the server may speak first.
    Tunnel,
}

/// The HTTP version to use on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
}

/// Reasons for which a connection attempt fails.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The name did not resolve.
    #[error("cannot resolve {host}: {why}")]
    Unresolved {
        /// The name.
        host: String,
        /// The resolver's error.
        why: String,
    },
    /// The TCP connection failed.
    #[error("{0}")]
    Refused(#[from] io::Error),
    /// The connection attempt timed out.
    #[error("not connected within {0:?}")]
    Late(Duration),
    /// The TCP connection is open, and the TLS or HTTP/2 handshake timed out.
    #[error("no handshake within {0:?}")]
    HandshakeTimeout(Duration),
    /// The certificate is not trusted, or the peer does not support TLS.
    #[error("TLS: {0}")]
    Tls(String),
}

/// Opens connections. Caches TLS configurations and HTTP/2 support. All connectors share one DNS
/// cache.
#[derive(Debug, Default)]
pub struct Connector {
    dial: DialMap,
    retention: Retention,
    source: Source,
    trust: TlsConfigCache,
    discovered: Http2SupportCache,
    /// Set if the targets are the cluster's upstreams or Redis servers.
    transit: Option<TransitClient>,
}

impl Connector {
    /// Creates a connector that translates addresses with `dial`.
    pub fn new(dial: DialMap) -> Self {
        Self {
            dial,
            ..Self::default()
        }
    }

    /// Creates a connector for clients' traffic to upstreams. It uses transit where the plan has it.
    pub fn for_requests(dial: DialMap) -> Self {
        Self {
            transit: Some(TransitClient::new(Patience::Waits)),
            ..Self::new(dial)
        }
    }

    /// Like [`Self::for_requests`], but does not wait for a restarting node.
    pub fn for_probes(dial: DialMap) -> Self {
        Self {
            transit: Some(TransitClient::new(Patience::GivesUp)),
            ..Self::new(dial)
        }
    }

    /// A connector for external services. It keeps using their last known addresses even if the
    /// resolver reports that the name does not exist, because an outage may have broken the
    /// resolver.
    pub fn persistent() -> Self {
        Self {
            retention: Retention::Unlimited,
            source: Source::Kernel,
            ..Self::default()
        }
    }

    /// Opens a plain TCP connection. `host` is a name or an address without brackets.
    pub async fn connect_tcp(
        &self,
        host: &str,
        port: u16,
        timeout: Duration,
    ) -> Result<Stream, ConnectError> {
        let address = if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };
        Ok(self
            .connect(&ConnectTarget::cleartext(address), Purpose::Tunnel, timeout)
            .await?
            .0)
    }

    /// Whether the target is configured for h2c and is not known to lack HTTP/2.
    pub fn may_speak_http2(&self, target: &ConnectTarget) -> bool {
        target.protocol == UpstreamProtocol::H2c
            && self.discovered.known(&target.address) != Some(false)
    }

    /// Looks up the name of a target again in the background, and invalidates its cached HTTP/2
    /// support.
    pub fn invalidate(&self, target: &ConnectTarget) {
        if unix_socket(&target.address).is_none() {
            refresh(&target.address);
        }
        self.discovered.forget(&target.address);
    }

    /// Opens a connection and returns it with its HTTP version. `timeout` limits all steps
    /// together. With transit, it limits each round trip.
    ///
    /// # Errors
    ///
    /// See [`ConnectError`]. If the name has several addresses, the last error is returned.
    pub async fn connect(
        &self,
        target: &ConnectTarget,
        purpose: Purpose,
        timeout: Duration,
    ) -> Result<(Stream, HttpVersion), ConnectError> {
        self.connect_for(None, target, purpose, timeout).await
    }

    /// Like [`Self::connect`], with the client that a PROXY header names.
    pub async fn connect_for(
        &self,
        client: Option<ClientEndpoints>,
        target: &ConnectTarget,
        purpose: Purpose,
        timeout: Duration,
    ) -> Result<(Stream, HttpVersion), ConnectError> {
        let mut deadline = Instant::now() + timeout;
        let transit = self.transit.as_ref();
        let mut opener = SocketOpener {
            dial: &self.dial,
            source: self.source,
            target,
            addresses: Vec::new(),
            transit: transit.and_then(|it| Some((it, transit::route_to(&target.address)?))),
            client,
            purpose,
        };

        // With transit, the node at the target's site resolves the name.
        if unix_socket(&target.address).is_none() && opener.transit.is_none() {
            let addresses = DnsCache::shared()
                .resolve(&target.address, self.retention, timeout)
                .await;
            opener.addresses = addresses.map_err(|why| ConnectError::Unresolved {
                host: target.host().to_owned(),
                why,
            })?;
            if self.transit.is_some() {
                for address in &mut opener.addresses {
                    *address = source::without_hairpin(*address);
                }
            }
        }

        let opened = if opener.transit.is_some() {
            let opened = opener.open(timeout).await;
            deadline = Instant::now() + timeout;
            Ok(opened)
        } else {
            timeout_at(deadline, opener.open(timeout)).await
        };

        let connected = match opened {
            Ok(Ok(stream)) => {
                let handshake = self.handshake(stream, target, &opener, purpose, timeout);
                timeout_at(deadline, handshake)
                    .await
                    .unwrap_or(Err(ConnectError::HandshakeTimeout(timeout)))
            }
            Ok(Err(error)) => Err(error),
            // Only a listener with a full queue makes a Unix socket wait.
            Err(_) if unix_socket(&target.address).is_some() => {
                Err(ConnectError::HandshakeTimeout(timeout))
            }
            Err(_) => Err(ConnectError::Late(timeout)),
        };

        if connected.is_err() {
            // The upstream may have moved, or another program may now serve the port.
            self.invalidate(target);
        }
        connected
    }

    /// The futures of TLS and of the discovery are large. They are boxed, so that a plain
    /// connection does not allocate and copy them.
    async fn handshake(
        &self,
        stream: Socket,
        target: &ConnectTarget,
        opener: &SocketOpener<'_>,
        purpose: Purpose,
        timeout: Duration,
    ) -> Result<(Stream, HttpVersion), ConnectError> {
        match target.protocol {
            UpstreamProtocol::Http | UpstreamProtocol::Tcp => {
                Ok((Stream::Left(stream), HttpVersion::Http1))
            }
            UpstreamProtocol::Https => {
                let (config, name) = self.trust.of(target).map_err(ConnectError::Tls)?;
                let shaken = Box::pin(TlsConnector::from(config).connect(name, stream)).await;
                let stream = shaken.map_err(|error| ConnectError::Tls(error.to_string()))?;
                Ok((Stream::Right(Box::new(stream)), HttpVersion::Http1))
            }
            UpstreamProtocol::H2c if matches!(purpose, Purpose::Upgrade | Purpose::Tunnel) => {
                Ok((Stream::Left(stream), HttpVersion::Http1))
            }
            UpstreamProtocol::H2c if purpose == Purpose::Grpc => {
                Ok((Stream::Left(stream), HttpVersion::Http2))
            }
            UpstreamProtocol::H2c => match self.discovered.known(&target.address) {
                Some(speaks) => Ok((Stream::Left(stream), http_version(speaks))),
                None => Box::pin(self.discover(target, opener, stream, timeout)).await,
            },
        }
    }

    /// Probes for HTTP/2 support on `probe_stream`, discards that connection, and opens a new one.
    async fn discover(
        &self,
        target: &ConnectTarget,
        opener: &SocketOpener<'_>,
        probe_stream: Socket,
        timeout: Duration,
    ) -> Result<(Stream, HttpVersion), ConnectError> {
        let speaks = speaks_http2(probe_stream).await?;
        let is_news = self.discovered.note(&target.address, speaks);
        if is_news && !speaks {
            tracing::warn!(
                upstream = target.address,
                "upstream does not support HTTP/2 in cleartext (`protocol = \"h2c\"`); falling \
                 back to HTTP/1.1"
            );
        }

        let stream = opener.open(timeout).await?;
        Ok((Stream::Left(stream), http_version(speaks)))
    }
}

/// Opens sockets to a target whose name is resolved.
struct SocketOpener<'a> {
    dial: &'a DialMap,
    source: Source,
    target: &'a ConnectTarget,
    addresses: Vec<SocketAddr>,
    transit: Option<(&'a TransitClient, Route)>,
    client: Option<ClientEndpoints>,
    purpose: Purpose,
}

impl SocketOpener<'_> {
    async fn open(&self, timeout: Duration) -> Result<Socket, ConnectError> {
        let mut socket = match (&self.transit, unix_socket(&self.target.address)) {
            (Some((client, route)), _) => {
                let stream = Box::pin(client.connect(route, self.purpose, timeout)).await?;
                let socket = Socket::Right(Either::Right(stream));
                if self.purpose == Purpose::Probe {
                    return Ok(socket);
                }
                socket
            }
            (None, Some(path)) => Socket::Right(Either::Left(connect_unix(path).await?)),
            (None, None) => {
                let stream = match *self.addresses {
                    [only] => {
                        connect_address(self.dial.resolve(only), self.source, self.purpose).await?
                    }
                    _ => {
                        Box::pin(race_addresses(
                            self.dial,
                            self.source,
                            &self.addresses,
                            self.purpose,
                            timeout,
                        ))
                        .await?
                    }
                };

                // A PROXY header would complete the handshake.
                if self.purpose == Purpose::Probe {
                    return Ok(Socket::Left(stream));
                }
                drop(stream.set_nodelay(true)); // affects only latency
                Socket::Left(stream)
            }
        };

        if let Some(version) = self.target.proxy_protocol {
            // Version 1 cannot mark a node's own connection, and Postfix warns of `UNKNOWN`.
            let client = match (version, self.client) {
                (ProxyProtocol::V1, None) => ClientEndpoints::of_own(&socket),
                (_, client) => client,
            };
            socket
                .write_all(&proxy_header::encode(version, client)?)
                .await?;
            socket.flush().await?;
        }
        Ok(socket)
    }
}

async fn connect_address(
    address: SocketAddr,
    from: Source,
    purpose: Purpose,
) -> io::Result<TcpStream> {
    let connected = match purpose {
        Purpose::Requests | Purpose::Upgrade | Purpose::Grpc => {
            connect_for_request(address, from).await
        }
        Purpose::Tunnel if from == Source::Admitted => source::connect(address).await,
        Purpose::Tunnel => TcpStream::connect(address).await,
        Purpose::Probe => connect_half_open(address).await,
    };
    connected.map_err(|error| crate::shortage::disambiguate(error, address))
}

/// Waits while the listener's queue is full, as TCP does.
async fn connect_unix(path: impl AsRef<std::path::Path>) -> io::Result<UnixStream> {
    loop {
        match UnixStream::connect(&path).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                tokio::time::sleep(FULL_QUEUE_PAUSE).await;
            }
            connected => return connected,
        }
    }
}

const fn http_version(http2: bool) -> HttpVersion {
    if http2 {
        HttpVersion::Http2
    } else {
        HttpVersion::Http1
    }
}

/// Races the addresses with staggered starts, so that each gets an attempt before the caller's
/// `timeout`.
async fn race_addresses(
    dial: &DialMap,
    from: Source,
    addresses: &[SocketAddr],
    purpose: Purpose,
    timeout: Duration,
) -> Result<TcpStream, ConnectError> {
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
    let delay = ATTEMPT_DELAY.min(timeout / count);
    let mut error = ConnectError::Late(timeout);
    let mut waiting = addresses.iter();
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.extend(
            waiting
                .next()
                .map(|address| connect_address(dial.resolve(*address), from, purpose)),
        );

        tokio::select! {
            biased;
            result = attempts.next() => match result {
                Some(Ok(stream)) => return Ok(stream),
                // The target may be alive at the address that could not be tried.
                Some(Err(_)) if error.shortage().is_some() => {}
                Some(Err(refused)) => error = ConnectError::Refused(refused),
                None => return Err(error),
            },
            () = tokio::time::sleep(delay), if waiting.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertifiedKey, generate_simple_self_signed};
    use rustls::ServerConfig;
    use rustls::pki_types::PrivateKeyDer;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use twinsite_model::spec::UpstreamTlsSpec;

    const SOON: Duration = Duration::from_secs(30);

    /// Starts a server with a certificate for this name. Returns its address and the certificate as
    /// PEM.
    async fn tls_server(name: &str) -> (String, String) {
        let CertifiedKey { cert, signing_key } =
            generate_simple_self_signed([name.to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
        let provider = Arc::new(crate::crypto_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![cert.der().clone()], key)
            .unwrap();

        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                if let Ok(mut stream) = acceptor.accept(stream).await {
                    drop(stream.write_all(b"hello").await);
                    drop(stream.shutdown().await);
                }
            }
        });
        (address, cert.pem())
    }

    fn https(address: &str, tls: UpstreamTlsSpec) -> ConnectTarget {
        ConnectTarget {
            protocol: UpstreamProtocol::Https,
            tls,
            ..ConnectTarget::cleartext(address)
        }
    }

    #[tokio::test]
    async fn certificates_are_verified_unless_verification_is_off() {
        let (address, pem) = tls_server("meet.internal").await;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ca.pem");
        std::fs::write(&path, pem).unwrap();

        let connector = Connector::default();
        let trusting = UpstreamTlsSpec {
            name: Some("meet.internal".to_owned()),
            ca_file: Some(path.clone()),
            ..UpstreamTlsSpec::default()
        };
        let other_name = UpstreamTlsSpec {
            name: Some("other.internal".to_owned()),
            ..trusting.clone()
        };

        let by_address = UpstreamTlsSpec {
            name: None,
            ..trusting.clone()
        };
        let anybody = UpstreamTlsSpec {
            verify: false,
            ..UpstreamTlsSpec::default()
        };
        let no_file = UpstreamTlsSpec {
            ca_file: Some("/none.pem".into()),
            ..trusting.clone()
        };

        for (tls, works) in [
            (trusting, true),
            (other_name, false),
            (by_address, false),
            (anybody, true),
            (no_file, false),
        ] {
            let connected = connector
                .connect(&https(&address, tls.clone()), Purpose::Requests, SOON)
                .await;
            match connected {
                Ok((mut stream, HttpVersion::Http1)) => {
                    assert!(works, "{tls:?}");
                    let mut received = Vec::new();
                    stream.read_to_end(&mut received).await.unwrap();
                    assert_eq!(received, b"hello");
                }
                Err(ConnectError::Tls(_)) => assert!(!works, "{tls:?}"),
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn an_upstream_without_http2_is_probed_once_and_gets_http1() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let probes = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&probes);
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let counted = Arc::clone(&counted);
                tokio::spawn(async move {
                    let mut first = [0; 3];
                    if stream.read_exact(&mut first).await.is_ok() && first == *b"PRI" {
                        counted.fetch_add(1, Ordering::Relaxed);
                        drop(stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await);
                    }
                });
            }
        });

        let target = ConnectTarget {
            protocol: UpstreamProtocol::H2c,
            ..ConnectTarget::cleartext(&*address)
        };
        let connector = Connector::default();
        for _ in 0..3 {
            let (_, spoken) = connector
                .connect(&target, Purpose::Requests, SOON)
                .await
                .unwrap();
            assert_eq!(spoken, HttpVersion::Http1);
        }

        assert_eq!(probes.load(Ordering::Relaxed), 1);
        let (_, spoken) = connector
            .connect(&target, Purpose::Upgrade, SOON)
            .await
            .unwrap();
        assert_eq!(spoken, HttpVersion::Http1);
    }

    #[tokio::test]
    async fn a_silent_upstream_gets_no_http1() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = ConnectTarget {
            protocol: UpstreamProtocol::H2c,
            ..ConnectTarget::cleartext(listener.local_addr().unwrap().to_string())
        };

        let timeout = Duration::from_millis(200);
        let connector = Connector::default();
        let connected = connector.connect(&target, Purpose::Requests, timeout).await;
        assert!(connected.is_err(), "{connected:?}");
        assert!(connector.may_speak_http2(&target));
    }

    #[tokio::test]
    async fn a_closed_port_fails_immediately() {
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = closed.local_addr().unwrap().to_string();
        let connected = Connector::default()
            .connect(&ConnectTarget::cleartext(address), Purpose::Requests, SOON)
            .await;
        assert!(
            matches!(connected, Err(ConnectError::Refused(_))),
            "{connected:?}"
        );
    }

    #[tokio::test]
    async fn every_address_of_a_name_is_tried() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let good = listener.local_addr().unwrap();

        // A closed port refuses connections.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let bad = closed.local_addr().unwrap();
        let stream = race_addresses(
            &DialMap::default(),
            Source::Kernel,
            &[bad, good],
            Purpose::Requests,
            SOON,
        )
        .await
        .unwrap();
        assert_eq!(stream.peer_addr().unwrap(), good);

        let error = race_addresses(
            &DialMap::default(),
            Source::Kernel,
            &[bad, bad],
            Purpose::Requests,
            SOON,
        )
        .await
        .unwrap_err();
        assert!(matches!(error, ConnectError::Refused(_)), "{error}");
    }

    #[tokio::test]
    async fn a_silent_address_leaves_time_for_the_next() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let good = listener.local_addr().unwrap();

        // A listener whose queue is full answers no more connection attempts.
        let silent = socket_with_full_queue();
        let begun = Instant::now();
        let stream = race_addresses(
            &DialMap::default(),
            Source::Kernel,
            &[silent.address, good],
            Purpose::Requests,
            SOON,
        )
        .await
        .unwrap();
        assert_eq!(stream.peer_addr().unwrap(), good);
        assert!(
            begun.elapsed() >= ATTEMPT_DELAY,
            "the first one answered: {:?}",
            begun.elapsed()
        );
    }

    #[tokio::test]
    async fn a_server_that_speaks_first_can_accept_a_tunnel_immediately() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();

        let _tunnel = connect_address(address, Source::Admitted, Purpose::Tunnel)
            .await
            .unwrap();
        assert!(listener.accept().is_ok());
    }

    struct UnresponsiveListener {
        address: SocketAddr,
        _listener: std::net::TcpListener,
        _waiting: Vec<std::net::TcpStream>,
    }

    fn socket_with_full_queue() -> UnresponsiveListener {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(1).unwrap().into_std().unwrap();
        let address = listener.local_addr().unwrap();
        let mut waiting = Vec::new();

        // Keep each accepted attempt open. The first failure shows that the queue is full.
        while let Ok(stream) =
            std::net::TcpStream::connect_timeout(&address, Duration::from_millis(300))
        {
            waiting.push(stream);
            assert!(waiting.len() < 64, "the queue is never full");
        }

        UnresponsiveListener {
            address,
            _listener: listener,
            _waiting: waiting,
        }
    }
}
