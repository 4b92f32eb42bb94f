//! A diagnostic TLS handshake that shows which of two nodes rejects the other, and why.
//!
//! The consensus connections report only that they failed.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use twinsite_connector::crypto_provider;
use twinsite_connector::source;
use twinsite_consensus::grpc::{CertificateClock, connect_with_segment_size};
use twinsite_model::{ClusterName, WallTime};
use twinsite_node_config::identity::{TlsCredentials, server_name};

/// First bytes from an HTTP/2 client: the preface and empty settings (RFC 9113 section 3.4). A
/// server that has refused the client's certificate answers with an alert, any other one with its
/// own settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Segment size of the handshake with small messages, in bytes. Its packets fit into the 576 bytes
/// that IPv4 guarantees.
const SMALL_SEGMENT_BYTES: u32 = 536;

/// Number of pairs of handshakes in a probe. A random loss of packets can make one pair look like an
/// MTU black hole.
const PAIRS: usize = 4;
/// Factor by which a large handshake may take longer than a small one. It can need more round
/// trips.
const LARGE_TIME_FACTOR: u32 = 3;

/// Cause and remedy for a path that silently drops large packets.
pub const LARGE_PACKETS_LOST: &str = "small messages pass, large ones do not: a part of the path \
    (a tunnel?) has a smaller MTU than this host, and a firewall drops its ICMP errors; set the \
    interface's MTU to a size that passes (`ping -M do -s 1400`), or allow ICMP";

/// Why the TLS handshake between two nodes fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsProbeError {
    /// The connection failed or timed out.
    Unreachable(String),
    /// The peer's certificate is not yet valid by this host's clock.
    TheirsBeginsLater,
    /// The peer's certificate has expired by this host's clock.
    TheirsHasEnded,
    /// The peer's certificate is from a different CA.
    OtherAuthority,
    /// This node's certificate is expired or not yet valid by the peer's clock.
    OursOutOfTime,
    /// The path drops large packets.
    LargePacketsLost,
    /// Any other error.
    Other(String),
}

impl TlsProbeError {
    /// Returns one line with the cause and the remedy. `other` is the peer's name, and `now` is
    /// this host's clock.
    pub fn describe(&self, other: &str, now: WallTime) -> String {
        match self {
            Self::TheirsBeginsLater => format!(
                "the certificate of {other} is not valid yet at {now}, according to this host's \
                 clock: set the clock (`timedatectl set-ntp true`)"
            ),
            Self::TheirsHasEnded => format!(
                "the certificate of {other} had expired by {now}, according to this host's clock: \
                 set the clock (`timedatectl set-ntp true`); if the clock is correct, renew the \
                 certificates of all nodes"
            ),
            Self::OursOutOfTime => format!(
                "{other} refuses this node's certificate, which is not valid according to its \
                 clock: compare the clocks of both hosts (`timedatectl`)"
            ),
            Self::OtherAuthority => format!(
                "{other} has a certificate from a different authority than this node: copy this \
                 host's files again from the cluster's folder"
            ),
            Self::LargePacketsLost => {
                format!("{other} cannot be reached by TLS: {LARGE_PACKETS_LOST}")
            }
            Self::Unreachable(why) => format!("{other} is unreachable: {why}"),
            Self::Other(why) => format!("{other} and this node cannot communicate: {why}"),
        }
    }
}

/// The outcome of two concurrent handshakes, with large and with small messages.
enum PairOutcome {
    LargeEnded(Result<(), TlsProbeError>),
    OnlySmallPassed,
    NonePassed,
}

/// Runs diagnostic handshakes with this node's certificate.
pub struct TlsProbe {
    connector: TlsConnector,
    /// Offers no post-quantum key, so that its first message fits into a small packet.
    small_connector: TlsConnector,
    /// The DNS name under which every node of the cluster is verified, whatever its address.
    name: ServerName<'static>,
}

impl TlsProbe {
    /// Creates a probe that presents this node's certificate, and trusts only the cluster's CA.
    ///
    /// # Errors
    ///
    /// Fails if the certificate, its key or the CA certificate is unusable.
    pub fn new(credentials: &TlsCredentials, cluster: &ClusterName) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        for authority in CertificateDer::pem_slice_iter(credentials.ca()) {
            roots
                .add(authority.map_err(io::Error::other)?)
                .map_err(io::Error::other)?;
        }

        let chain: Vec<_> = CertificateDer::pem_slice_iter(credentials.cert())
            .collect::<Result<_, _>>()
            .map_err(io::Error::other)?;
        let key = PrivateKeyDer::from_pem_slice(credentials.key()).map_err(io::Error::other)?;
        let connector = |provider: CryptoProvider| -> Result<_, rustls::Error> {
            let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots.clone())
                .with_client_auth_cert(chain.clone(), key.clone_key())?;
            // The nodes speak gRPC, and the probe sends the HTTP/2 `PREFACE` to get a response.
            config.alpn_protocols = vec![b"h2".to_vec()];

            // The probe must judge certificates as the consensus connections do. So it uses the
            // time of the cluster's voting nodes if they contradict this host's clock.
            config.time_provider = Arc::new(CertificateClock);
            Ok(TlsConnector::from(Arc::new(config)))
        };

        let mut classical = crypto_provider();
        classical
            .kx_groups
            .retain(|group| !group.name().post_quantum_secure());
        Ok(Self {
            connector: connector(crypto_provider()).map_err(io::Error::other)?,
            small_connector: connector(classical).map_err(io::Error::other)?,
            name: ServerName::try_from(server_name(cluster)).map_err(io::Error::other)?,
        })
    }

    /// Attempts a handshake with the server at the address. Concurrent handshakes with small
    /// messages distinguish a silent server from lost large packets.
    pub async fn probe(&self, address: SocketAddr, timeout: Duration) -> Result<(), TlsProbeError> {
        let pairs = (0..PAIRS).map(|_| self.attempt_pair(address, timeout));
        let mut pairs: FuturesUnordered<_> = pairs.collect();

        let mut all_small_passed = true;
        while let Some(outcome) = pairs.next().await {
            match outcome {
                PairOutcome::LargeEnded(result) => return result,
                PairOutcome::OnlySmallPassed => {}
                PairOutcome::NonePassed => all_small_passed = false,
            }
        }

        if all_small_passed {
            return Err(TlsProbeError::LargePacketsLost);
        }
        let why = format!("no answer within {} s", timeout.as_secs_f32());
        Err(TlsProbeError::Unreachable(why))
    }

    async fn attempt_pair(&self, address: SocketAddr, timeout: Duration) -> PairOutcome {
        let began = Instant::now();
        let large = self.attempt_handshake(&self.connector, source::connect(address));
        let small = self.attempt_handshake(
            &self.small_connector,
            connect_with_segment_size(address, SMALL_SEGMENT_BYTES),
        );

        let large_is_overdue = async {
            if tokio::time::timeout(timeout, small).await != Ok(Ok(())) {
                tokio::time::sleep_until(began + timeout).await;
                return PairOutcome::NonePassed;
            }
            let limit = timeout.max(LARGE_TIME_FACTOR * began.elapsed());
            tokio::time::sleep_until(began + limit).await;
            PairOutcome::OnlySmallPassed
        };
        tokio::select! {
            result = large => PairOutcome::LargeEnded(result),
            outcome = large_is_overdue => outcome,
        }
    }

    /// Whether the path to the server drops large packets, and passes small ones.
    pub async fn loses_large_packets(&self, address: SocketAddr, timeout: Duration) -> bool {
        self.probe(address, timeout).await == Err(TlsProbeError::LargePacketsLost)
    }

    /// Whether an ordinary handshake times out. It costs half as much as [`Self::probe`].
    pub(crate) async fn times_out(&self, address: SocketAddr, timeout: Duration) -> bool {
        let large = self.attempt_handshake(&self.connector, source::connect(address));
        tokio::time::timeout(timeout, large).await.is_err()
    }

    async fn attempt_handshake(
        &self,
        connector: &TlsConnector,
        connecting: impl Future<Output = io::Result<TcpStream>>,
    ) -> Result<(), TlsProbeError> {
        let unreachable = |error: io::Error| TlsProbeError::Unreachable(error.to_string());
        let stream = connecting.await.map_err(unreachable)?;
        let mut tls = connector
            .connect(self.name.clone(), stream)
            .await
            .map_err(|error| classify_error(&error))?;
        tls.write_all(PREFACE)
            .await
            .map_err(|error| classify_error(&error))?;

        // The server verifies the client's certificate after the client considers the handshake
        // complete (RFC 8446 section 2).
        match tls.read_u8().await {
            Ok(_) => Ok(()),
            Err(error) => Err(classify_error(&error)),
        }
    }
}

fn classify_error(error: &io::Error) -> TlsProbeError {
    let cause = error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<rustls::Error>());

    match cause {
        Some(rustls::Error::InvalidCertificate(problem)) => match problem {
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                TlsProbeError::TheirsBeginsLater
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                TlsProbeError::TheirsHasEnded
            }
            // The CA of a recreated cluster has the same name but another key.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                TlsProbeError::OtherAuthority
            }
            other => TlsProbeError::Other(other.to_string()),
        },
        Some(rustls::Error::AlertReceived(alert)) => match alert {
            AlertDescription::CertificateExpired => TlsProbeError::OursOutOfTime,
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                TlsProbeError::OtherAuthority
            }
            other => {
                TlsProbeError::Other(format!("it refuses this node's certificate ({other:?})"))
            }
        },
        _ => TlsProbeError::Other(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;
    use tonic::transport::server::TcpIncoming;
    use tonic::transport::{Certificate, Identity, Server, ServerTlsConfig};

    type Authority = CertifiedIssuer<'static, KeyPair>;
    const TIMEOUT: Duration = Duration::from_secs(30);

    fn authority() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, "authority");
        CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
        .unwrap()
    }

    /// Returns node credentials that are valid between 1 January of two years.
    fn credentials(authority: &Authority, [from, until]: [i32; 2]) -> TlsCredentials {
        let mut params = CertificateParams::new(["demo.twinsite.internal".to_owned()]).unwrap();
        params.not_before = date_time_ymd(from, 1, 1);
        params.not_after = date_time_ymd(until, 1, 1);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, authority).unwrap();
        let [ca, cert, key] =
            [authority.pem(), certificate.pem(), key.serialize_pem()].map(String::into_bytes);
        TlsCredentials::from_pem(ca, cert, key).unwrap()
    }

    /// Starts a server, and returns its address. It runs until the guard is dropped.
    async fn serve(theirs: &TlsCredentials) -> (SocketAddr, tokio_util::sync::DropGuard) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let (health, service) = tonic_health::server::health_reporter();
        drop(health);

        let tls = ServerTlsConfig::new()
            .identity(Identity::from_pem(theirs.cert(), theirs.key()))
            .client_ca_root(Certificate::from_pem(theirs.ca()));
        let server = Server::builder()
            .tls_config(tls)
            .unwrap()
            .add_service(service);
        let stopped = stop.clone().cancelled_owned();
        tokio::spawn(async move {
            server
                .serve_with_incoming_shutdown(TcpIncoming::from(listener), stopped)
                .await
        });
        (address, stop.drop_guard())
    }

    async fn attempt_handshake(
        ours: &TlsCredentials,
        theirs: &TlsCredentials,
    ) -> Result<(), TlsProbeError> {
        let (address, _running) = serve(theirs).await;
        let handshake = TlsProbe::new(ours, &ClusterName::new("demo").unwrap()).unwrap();
        handshake.probe(address, TIMEOUT).await
    }

    /// Probes a server through a relay that swallows this many large handshakes.
    async fn probe_after_losing(large_handshakes: usize) -> Result<(), TlsProbeError> {
        let node = credentials(&authority(), [2020, 2999]);
        let (server, _running) = serve(&node).await;
        let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = relay.local_addr().unwrap();
        tokio::spawn(async move {
            let mut swallowed = Vec::new();
            while let Ok((mut client, _)) = relay.accept().await {
                let hello_bytes = client.peek(&mut [0; 2_048]).await.unwrap();
                if hello_bytes > 1_000 && swallowed.len() < large_handshakes {
                    swallowed.push(client);
                    continue;
                }
                let mut upstream = TcpStream::connect(server).await.unwrap();
                tokio::spawn(async move {
                    drop(tokio::io::copy_bidirectional(&mut client, &mut upstream).await);
                });
            }
        });

        let handshake = TlsProbe::new(&node, &ClusterName::new("demo").unwrap()).unwrap();
        handshake.probe(address, Duration::from_secs(3)).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_the_loss_of_every_large_handshake_is_a_black_hole() {
        assert_eq!(probe_after_losing(PAIRS - 1).await, Ok(()));
        assert_eq!(
            probe_after_losing(PAIRS).await,
            Err(TlsProbeError::LargePacketsLost)
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_failed_handshake_names_the_side_and_the_reason() {
        let one = authority();
        let other = authority();
        let good = [2020, 2999];
        let ended = [2020, 2021];
        let later = [2998, 2999];
        let node = |years| credentials(&one, years);
        assert_eq!(attempt_handshake(&node(good), &node(good)).await, Ok(()));
        assert_eq!(
            attempt_handshake(&node(good), &node(ended)).await,
            Err(TlsProbeError::TheirsHasEnded)
        );
        assert_eq!(
            attempt_handshake(&node(good), &node(later)).await,
            Err(TlsProbeError::TheirsBeginsLater)
        );

        for years in [ended, later] {
            assert_eq!(
                attempt_handshake(&node(years), &node(good)).await,
                Err(TlsProbeError::OursOutOfTime),
                "{years:?}"
            );
        }

        let foreign_host = credentials(&other, good);
        assert_eq!(
            attempt_handshake(&foreign_host, &node(good)).await,
            Err(TlsProbeError::OtherAuthority)
        );

        // The certificate is from the other CA, but `ca` is correct, so only the server detects the
        // mismatch.
        let cert = foreign_host.cert().to_owned();
        let key = foreign_host.key().to_owned();
        let half = TlsCredentials::from_pem(one.pem().into_bytes(), cert, key).unwrap();
        assert_eq!(
            attempt_handshake(&half, &node(good)).await,
            Err(TlsProbeError::OtherAuthority)
        );
    }

    #[tokio::test]
    async fn a_closed_port_is_unreachable() {
        // Bound but not listening, so that no other test can take the port.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        let one = authority();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();

        let address = socket.local_addr().unwrap();
        let handshake = TlsProbe::new(
            &credentials(&one, [2020, 2999]),
            &ClusterName::new("demo").unwrap(),
        )
        .unwrap();
        let result = handshake.probe(address, TIMEOUT).await;
        assert!(
            matches!(result, Err(TlsProbeError::Unreachable(_))),
            "{result:?}"
        );
    }
}
