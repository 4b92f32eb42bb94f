//! Mutual TLS between peers.

use super::certificate_clock::CertificateClock;
use super::identity::PeerIdentity;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::sync::Arc;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity, ServerTlsConfig};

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
    own: Identity,
}

impl PeerTls {
    /// Parses the authority's certificate, this node's certificate chain and its key from PEM.
    pub fn from_pem(authority: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(authority) {
            let certificate = certificate.map_err(|error| TlsError::Authority(error.to_string()))?;
            roots.add(certificate).map_err(|error| TlsError::Authority(error.to_string()))?;
        }
        if roots.is_empty() {
            return Err(TlsError::Authority("there is none".to_owned()));
        }
        Ok(Self {
            authority: Certificate::from_pem(authority),
            roots: Arc::new(roots),
            own: Identity::from_pem(certificate, key),
        })
    }

    /// Returns the TLS configuration for the server of [`super::service`]. Clients must present a certificate
    /// from the same authority.
    pub fn server(&self) -> ServerTlsConfig {
        ServerTlsConfig::new().identity(self.own.clone()).client_ca_root(self.authority.clone())
    }

    /// Configures TLS for a connection to a peer. The peer's certificate must come from the same authority
    /// and name exactly that peer. The address is not checked, because addresses are translated and can
    /// change.
    pub fn secure(&self, endpoint: Endpoint, expected: PeerIdentity) -> Result<Endpoint, TlsError> {
        let config = ClientTlsConfig::new().identity(self.own.clone()).domain_name("peer.twinsite.invalid");
        endpoint
            .tls_config_with_verifier(config, self.verifier(expected))
            .map_err(|error| TlsError::Own(error.to_string()))
    }

    /// Returns the check of [`Self::secure`], for a connection without gRPC.
    pub fn verifier(&self, expected: PeerIdentity) -> Arc<dyn ServerCertVerifier> {
        let algorithms = twinsite_connector::crypto_provider().signature_verification_algorithms;
        Arc::new(PeerVerifier { roots: Arc::clone(&self.roots), algorithms, expected })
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
