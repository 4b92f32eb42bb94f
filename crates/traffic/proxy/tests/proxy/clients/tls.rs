//! TLS towards clients.

use crate::fixture::{SOON, TestProxy, upstream};
use futures_util::{SinkExt, StreamExt};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, HandshakeKind, RootCertStore, SupportedProtocolVersion};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, io};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::protocol::Message;
use twinsite_model::spec::CertificateSpec;
use twinsite_model::{TicketKey, TicketSecret, WallTime};
use twinsite_proxy::CloseMode;
use twinsite_test_support::until;

pub(crate) const HOST: &str = "meet.example.org";

/// A certificate for one name, in files that a proxy reads.
pub(crate) struct Certificate {
    folder: TempDir,
    name: &'static str,
    der: CertificateDer<'static>,
}

impl Certificate {
    pub(crate) fn new(name: &'static str, host: &str) -> Self {
        let mut made = Self {
            folder: TempDir::new().unwrap(),
            name,
            der: CertificateDer::from(Vec::new()),
        };
        made.renew(host);
        made
    }

    /// Replaces the files with a new certificate.
    pub(crate) fn renew(&mut self, host: &str) {
        let CertifiedKey { cert, signing_key } =
            generate_simple_self_signed([host.to_owned()]).unwrap();
        let spec = self.spec();
        fs::write(&spec.key, signing_key.serialize_pem()).unwrap();
        fs::write(&spec.chain, cert.pem()).unwrap();
        self.der = cert.der().clone();
    }

    pub(crate) fn spec(&self) -> CertificateSpec {
        let path = |ending: &str| self.folder.path().join(ending);
        CertificateSpec {
            name: self.name.parse().unwrap(),
            chain: path("pem"),
            key: path("key"),
        }
    }

    /// Returns a client configuration that trusts only this certificate and offers these ALPN
    /// protocols.
    pub(crate) fn trusted(&self, protocols: &[&[u8]]) -> Arc<ClientConfig> {
        let mut config = self.client(rustls::DEFAULT_VERSIONS);
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        Arc::new(config)
    }

    /// Returns a client configuration that trusts only this certificate and uses one TLS version.
    fn trusted_in(&self, version: &'static SupportedProtocolVersion) -> Arc<ClientConfig> {
        Arc::new(self.client(&[version]))
    }

    fn client(&self, versions: &[&'static SupportedProtocolVersion]) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(self.der.clone()).unwrap();
        let provider = Arc::new(twinsite_connector::crypto_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .unwrap();
        builder.with_root_certificates(roots).with_no_client_auth()
    }
}

impl TestProxy {
    /// Enables TLS at the floating address.
    pub(crate) async fn enable_tls(&mut self, certificates: &[&Certificate]) {
        let port = self.floating.port();
        let specs: Vec<_> = certificates
            .iter()
            .map(|certificate| certificate.spec())
            .collect();
        let count = specs.len();
        self.change(|spec, _| {
            spec.certificates = specs;
            spec.floating_ips[0].tls_ports = vec![port];
        });

        let proxy = self.proxy.clone();
        until("certificates", || {
            let state = proxy.certificates();
            state.certificates.len() == count && state.is_complete()
        })
        .await;
    }
}

pub(crate) async fn tls_handshake(
    to: SocketAddr,
    config: &Arc<ClientConfig>,
    host: &'static str,
) -> io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(to).await?;
    let name = ServerName::try_from(host).unwrap();
    timeout(
        SOON,
        TlsConnector::from(Arc::clone(config)).connect(name, stream),
    )
    .await
    .unwrap()
}

async fn exchange(stream: &mut TlsStream<TcpStream>, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    timeout(SOON, stream.read_to_end(&mut answer))
        .await
        .unwrap()
        .unwrap();
    String::from_utf8(answer).unwrap()
}

#[tokio::test]
async fn requests_and_websockets_work_over_tls() {
    let certificate = Certificate::new("meet", HOST);
    let mut bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    bench.enable_tls(&[&certificate]).await;
    let config = certificate.trusted(&[b"http/1.1"]);

    for version in [&rustls::version::TLS13, &rustls::version::TLS12] {
        let config = certificate.trusted_in(version);
        let mut stream = tls_handshake(bench.floating, &config, HOST).await.unwrap();
        assert_eq!(stream.get_ref().1.protocol_version(), Some(version.version));
        let answer = exchange(&mut stream, "/web/").await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        assert!(answer.contains("x-forwarded-proto: https\r\n"), "{answer}");
    }

    let stream = tls_handshake(bench.floating, &config, HOST).await.unwrap();
    let url = format!("wss://{HOST}/rooms/?roomId=a");
    let (mut socket, _) = timeout(SOON, tokio_tungstenite::client_async(url, stream))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        socket
            .next()
            .await
            .unwrap()
            .unwrap()
            .into_text()
            .unwrap()
            .as_str(),
        "one"
    );
    // Larger than any buffer on the path, to check that data buffered by TLS is flushed.
    let long = "x".repeat(3_000_000);
    socket.send(Message::text(long.clone())).await.unwrap();
    let echo = timeout(SOON, socket.next())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert!(echo.into_text().unwrap().as_str() == long);

    bench
        .proxy
        .close_floating(&crate::fixture::public(), CloseMode::Planned, SOON)
        .await;
    let close = timeout(SOON, socket.next())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert!(
        matches!(&close, Message::Close(Some(frame)) if u16::from(frame.code) == 1012),
        "{close:?}"
    );
}

#[tokio::test]
async fn the_key_exchange_is_post_quantum_and_no_ticket_allows_early_data() {
    let certificate = Certificate::new("meet", HOST);
    let mut bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    let key = TicketKey {
        secret: TicketSecret::new([1; 32]),
        since: WallTime(0),
    };
    bench.change(|_, state| state.ticket_keys = [key].into());
    bench.enable_tls(&[&certificate]).await;

    let mut config = certificate.client(&[&rustls::version::TLS13]);
    config.enable_early_data = true;
    let config = Arc::new(config);
    let mut stream = tls_handshake(bench.floating, &config, HOST).await.unwrap();
    let group = stream
        .get_ref()
        .1
        .negotiated_key_exchange_group()
        .unwrap()
        .name();
    assert_eq!(group, rustls::NamedGroup::X25519MLKEM768);

    exchange(&mut stream, "/web/").await; // tickets come after the handshake
    let resumed = tls_handshake(bench.floating, &config, HOST).await.unwrap();
    assert_eq!(
        resumed.get_ref().1.handshake_kind(),
        Some(HandshakeKind::Resumed)
    );
    assert!(!resumed.get_ref().1.is_early_data_accepted());
}

#[tokio::test]
async fn each_name_is_given_its_certificate() {
    let one = Certificate::new("one", "one.example");
    let two = Certificate::new("two", "two.example");
    let mut bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    bench.enable_tls(&[&one, &two]).await;

    let trusts_one = one.trusted(&[]);
    let trusts_two = two.trusted(&[]);
    assert!(
        tls_handshake(bench.floating, &trusts_one, "one.example")
            .await
            .is_ok()
    );

    assert!(
        tls_handshake(bench.floating, &trusts_two, "two.example")
            .await
            .is_ok()
    );
    assert!(
        tls_handshake(bench.floating, &trusts_two, "one.example")
            .await
            .is_err(),
        "the certificate of another"
    );
}

#[tokio::test]
async fn a_renewed_certificate_applies_without_closing_connections() {
    let mut certificate = Certificate::new("meet", HOST);
    let mut bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    bench.enable_tls(&[&certificate]).await;
    let stream = tls_handshake(bench.floating, &certificate.trusted(&[]), HOST)
        .await
        .unwrap();
    let url = format!("wss://{HOST}/rooms/?roomId=a");
    let (mut socket, _) = timeout(SOON, tokio_tungstenite::client_async(url, stream))
        .await
        .unwrap()
        .unwrap();
    assert!(socket.next().await.unwrap().is_ok());

    certificate.renew(HOST);
    let trusted = certificate.trusted(&[]);
    let deadline = tokio::time::Instant::now() + SOON;
    while tls_handshake(bench.floating, &trusted, HOST).await.is_err() {
        assert!(
            tokio::time::Instant::now() < deadline,
            "the new one is not given"
        );

        socket.send(Message::text("still there?")).await.unwrap();
        assert!(
            timeout(SOON, socket.next())
                .await
                .unwrap()
                .unwrap()
                .unwrap()
                .is_text()
        );
    }
    socket.send(Message::text("and now?")).await.unwrap();
    assert!(
        timeout(SOON, socket.next())
            .await
            .unwrap()
            .unwrap()
            .unwrap()
            .is_text()
    );
}

/// After a failover the client reconnects to another node.
#[tokio::test]
async fn a_session_is_resumed_with_another_node() {
    let certificate = Certificate::new("meet", HOST);
    let keys = |bytes: &[u8]| -> VecDeque<TicketKey> {
        let key = |byte: &u8| TicketKey {
            secret: TicketSecret::new([*byte; 32]),
            since: WallTime(0),
        };
        bytes.iter().map(key).collect()
    };
    let mut nodes = Vec::new();
    for bytes in [&[1, 2][..], &[2, 3], &[3, 4]] {
        let mut bench = TestProxy::new(&[("one", upstream("one").await)]).await;
        bench.change(|_, state| state.ticket_keys = keys(bytes));
        bench.enable_tls(&[&certificate]).await;
        nodes.push(bench);
    }

    let config = certificate.trusted(&[]);
    let mut kinds = Vec::new();

    // A full handshake with the first node. Then each node gets the ticket of the previous one.
    for node in [0, 1, 2, 0] {
        let mut stream = tls_handshake(nodes[node].floating, &config, HOST)
            .await
            .unwrap();
        kinds.push(stream.get_ref().1.handshake_kind().unwrap());
        exchange(&mut stream, "/web/").await; // tickets come after the handshake
    }

    let full = |kind: &HandshakeKind| *kind != HandshakeKind::Resumed;
    let was_full: Vec<_> = kinds.iter().map(full).collect();

    // The first node lacks the key that the third uses for its tickets.
    assert_eq!(was_full, [true, false, false, true], "{kinds:?}");
}

#[tokio::test]
async fn no_tls_bytes_are_sent_without_the_lease() {
    let certificate = Certificate::new("meet", HOST);
    let mut bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    bench.enable_tls(&[&certificate]).await;
    let config = certificate.trusted(&[]);
    let mut stream = tls_handshake(bench.floating, &config, HOST).await.unwrap();
    bench.authority.holds.store(false, Ordering::Relaxed);

    let request = format!("GET /web/ HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    let ended = timeout(SOON, stream.read_to_end(&mut answer))
        .await
        .unwrap();
    assert!(ended.is_err() && answer.is_empty(), "{ended:?}");
    assert!(tls_handshake(bench.floating, &config, HOST).await.is_err());
}

#[tokio::test]
async fn a_client_without_a_handshake_is_disconnected() {
    let certificate = Certificate::new("meet", HOST);
    let mut bench = TestProxy::new(&[("one", upstream("one").await)]).await;
    bench.enable_tls(&[&certificate]).await;
    bench.change(|spec, _| spec.proxy.head_timeout.0 = Duration::from_millis(300));

    for payload in [
        &b""[..],
        b"\x16\x03\x01",
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    ] {
        let mut stream = TcpStream::connect(bench.floating).await.unwrap();
        stream.write_all(payload).await.unwrap();
        let mut answer = Vec::new();
        drop(
            timeout(SOON, stream.read_to_end(&mut answer))
                .await
                .unwrap(),
        );
        assert!(!answer.starts_with(b"HTTP"), "{answer:?}");
    }

    until("its places are free again", || {
        bench.proxy.load().connections == 0
    })
    .await;
}

#[tokio::test]
async fn silent_and_stalled_clients_hold_no_turn_of_the_handshakes() {
    use tokio::io::AsyncWriteExt as _;

    let certificate = Certificate::new("meet", HOST);
    let mut proxy = TestProxy::new(&[("one", upstream("one").await)]).await;
    proxy.enable_tls(&[&certificate]).await;
    let config = certificate.trusted(&[]);

    let name = ServerName::try_from(HOST).unwrap();
    let mut session = rustls::ClientConnection::new(Arc::clone(&config), name).unwrap();
    let mut hello = Vec::new();
    session.write_tls(&mut hello).unwrap();

    // Each kind outnumbers the turns of both cores.
    let mut others = Vec::new();
    for sent in [&[][..], &hello[..10], &hello] {
        for _ in 0..80 {
            let mut stream = TcpStream::connect(proxy.floating).await.unwrap();
            stream.write_all(sent).await.unwrap();
            others.push(stream);
        }
    }
    tls_handshake(proxy.floating, &config, HOST).await.unwrap();
}
