//! Mutual TLS between peers.

use super::certificate_clock::CertificateClock;
use super::identity::PeerIdentity;
use super::small_segments::connect_with_small_segments;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::{Certificate, Channel, Identity, ServerTlsConfig};
use twinsite_membership::{MemberConnector, MembershipCheck};

/// Timeout for establishing a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Silence after which a call also sends a keep-alive ping. It exceeds the second between the pings
/// of nodes, which would otherwise each send one.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(1_100);
/// Timeout of a keep-alive ping. It covers two retransmissions to a distant peer.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Reason why key material is unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// The authority's certificate cannot be read.
    #[error("the CA certificate cannot be read: {0}")]
    Authority(String),
    /// The node's own certificate or key is unusable.
    #[error("the certificate or key cannot be used: {0}")]
    Own(String),
}

/// A node's own certificate and the authority that all nodes trust.
#[derive(Clone)]
pub struct PeerTls {
    authority: Certificate,
    roots: Arc<RootCertStore>,
    certificate: Arc<[u8]>,
    key: Arc<[u8]>,
    membership: MembershipCheck,
}

impl PeerTls {
    /// Parses the authority's certificate, this node's certificate chain and its key from PEM.
    pub fn from_pem(authority: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(authority) {
            let certificate =
                certificate.map_err(|error| TlsError::Authority(error.to_string()))?;
            roots
                .add(certificate)
                .map_err(|error| TlsError::Authority(error.to_string()))?;
        }

        if roots.is_empty() {
            return Err(TlsError::Authority("there is none".to_owned()));
        }

        Ok(Self {
            authority: Certificate::from_pem(authority),
            roots: Arc::new(roots),
            certificate: certificate.into(),
            key: key.into(),
            membership: MembershipCheck::default(),
        })
    }

    /// Returns the TLS configuration for the server of [`super::service`]. Clients must present a
    /// certificate from the same authority.
    pub fn server(&self) -> ServerTlsConfig {
        let own = Identity::from_pem(&self.certificate, &self.key);
        ServerTlsConfig::new()
            .identity(own)
            .client_ca_root(self.authority.clone())
    }

    /// Returns these settings with a check of each peer's membership. Without it, no peer counts as
    /// excluded.
    #[must_use]
    pub fn checking(self, membership: MembershipCheck) -> Self {
        Self { membership, ..self }
    }

    /// Returns a connector for an application protocol. The peer's certificate must come from the
    /// same authority, and name exactly that peer. The address is not checked, because addresses
    /// are translated and can change.
    pub fn connector(
        &self,
        expected: PeerIdentity,
        protocol: &[u8],
    ) -> Result<MemberConnector, TlsError> {
        let own = |error: &dyn std::fmt::Display| TlsError::Own(error.to_string());
        let provider = twinsite_connector::crypto_provider();
        let algorithms = provider.signature_verification_algorithms;
        let verifier = PeerVerifier {
            roots: Arc::clone(&self.roots),
            algorithms,
            expected,
        };

        let chain =
            CertificateDer::pem_slice_iter(&self.certificate).collect::<Result<Vec<_>, _>>();
        let key = PrivateKeyDer::from_pem_slice(&self.key).map_err(|error| own(&error))?;
        let mut config =
            ClientConfig::builder_with_details(Arc::new(provider), Arc::new(CertificateClock))
                .with_safe_default_protocol_versions()
                .map_err(|error| own(&error))?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier))
                .with_client_auth_cert(chain.map_err(|error| own(&error))?, key)
                .map_err(|error| own(&error))?;
        config.alpn_protocols = vec![protocol.to_vec()];

        let name = ServerName::try_from("peer.twinsite.invalid").map_err(|error| own(&error))?;
        Ok(MemberConnector::new(
            Arc::new(config),
            name,
            self.membership.clone(),
        ))
    }

    /// Returns a gRPC channel to a peer. It connects on demand, on the current runtime.
    pub fn channel(
        &self,
        address: SocketAddr,
        expected: PeerIdentity,
    ) -> Result<Channel, TlsError> {
        let endpoint =
            MemberConnector::endpoint(address).map_err(|error| TlsError::Own(error.to_string()))?;
        let endpoint = endpoint
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
        let dial = move || connect_with_small_segments(address, CONNECT_TIMEOUT);
        Ok(self.connector(expected, b"h2")?.channel(&endpoint, dial))
    }
}

#[derive(Debug)]
struct PeerVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    expected: PeerIdentity,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            CertificateClock::now(),
            self.algorithms.all,
        )?;
        if PeerIdentity::from_certificate(end_entity).as_ref() == Ok(&self.expected) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::NotValidForName.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
