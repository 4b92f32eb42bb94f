//! This node's identity, as given by its certificate. All connections between nodes and to the API
//! use mutual TLS.

use crate::config::TlsConfig;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use twinsite_api::{ApiError, ClientTls, ErrorReason};
use twinsite_consensus::grpc::{PeerTls, TlsError};
use twinsite_model::{ClusterName, NodeId, Principal};

/// HTTP/2, the only protocol of gRPC.
const ALPN_HTTP2: &[u8] = b"h2";

/// The CA certificate, certificate and key of one process.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsCredentials {
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Vec<u8>,
}

/// Why the certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A file cannot be read.
    #[error("{}: {source}; check tls.ca, tls.cert and tls.key", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// A file holds no usable certificate or key.
    #[error("{}: {problem}", path.display())]
    Unusable {
        path: PathBuf,
        /// The problem and its remedy.
        problem: String,
    },
    /// The certificate belongs to another subject.
    #[error(
        "{}: the certificate belongs to {found}, this node is {expected}; give it its own \
         certificate",
        path.display()
    )]
    Other {
        path: PathBuf,
        /// The names in the certificate.
        found: String,
        /// The expected name.
        expected: String,
    },
}

/// Returns the DNS name under which every node of a cluster is verified, regardless of its address.
pub fn server_name(cluster: &ClusterName) -> String {
    format!("{cluster}.twinsite.internal")
}

impl TlsCredentials {
    /// Reads the three files.
    pub fn load(tls: &TlsConfig) -> Result<Self, CredentialsError> {
        let read = |path: &Path| {
            twinsite_diagnostics::read_pem(path)
                .map(String::into_bytes)
                .map_err(|source| CredentialsError::Read {
                    path: path.to_owned(),
                    source,
                })
        };
        Self {
            ca: read(&tls.ca)?,
            cert: read(&tls.cert)?,
            key: read(&tls.key)?,
        }
        .checked(tls)
    }

    /// Builds credentials from PEM texts. Errors name them `authority`, `certificate` and `key`.
    pub fn from_pem(ca: Vec<u8>, cert: Vec<u8>, key: Vec<u8>) -> Result<Self, CredentialsError> {
        let names = TlsConfig {
            ca: "authority".into(),
            cert: "certificate".into(),
            key: "key".into(),
        };
        Self { ca, cert, key }.checked(&names)
    }

    fn checked(self, tls: &TlsConfig) -> Result<Self, CredentialsError> {
        for (path, pem) in [(&tls.ca, &self.ca), (&tls.cert, &self.cert)] {
            first_certificate(path, pem)?;
        }
        if let Err(error) = PrivateKeyDer::from_pem_slice(&self.key) {
            let problem = twinsite_connector::key_problem(&self.key, &error);
            return Err(CredentialsError::Unusable {
                path: tls.key.clone(),
                problem,
            });
        }
        Ok(self)
    }

    /// Checks that the certificate is this node's.
    pub fn check_node(
        &self,
        path: &Path,
        cluster: &ClusterName,
        node: NodeId,
    ) -> Result<(), CredentialsError> {
        let names = uri_names(&first_certificate(path, &self.cert)?);
        let expected = Principal::Node(node).uri(cluster);
        if names.contains(&expected) {
            Ok(())
        } else {
            let found = if names.is_empty() {
                "no node (no URI name)".to_owned()
            } else {
                names.join(", ")
            };
            Err(CredentialsError::Other {
                path: path.to_owned(),
                found,
                expected,
            })
        }
    }

    /// Returns the CA certificate, in PEM.
    pub fn ca(&self) -> &[u8] {
        &self.ca
    }

    /// Returns this process's certificate, in PEM.
    pub fn cert(&self) -> &[u8] {
        &self.cert
    }

    /// Returns the private key, in PEM.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns a server configuration that accepts only clients with a certificate from the same
    /// CA.
    pub fn server(&self) -> Result<Arc<ServerConfig>, TlsError> {
        let own = |error: &dyn std::fmt::Display| TlsError::Own(error.to_string());
        let authority = |error: &dyn std::fmt::Display| TlsError::Authority(error.to_string());
        let mut roots = RootCertStore::empty();
        let authorities = CertificateDer::pem_slice_iter(&self.ca).collect::<Result<Vec<_>, _>>();
        roots.add_parsable_certificates(authorities.map_err(|error| authority(&error))?);

        let provider = Arc::new(twinsite_connector::crypto_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
        let verifier = verifier.build().map_err(|error| authority(&error))?;
        let chain = CertificateDer::pem_slice_iter(&self.cert).collect::<Result<Vec<_>, _>>();
        let key = PrivateKeyDer::from_pem_slice(&self.key).map_err(|error| own(&error))?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| own(&error))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.map_err(|error| own(&error))?, key)
            .map_err(|error| own(&error))?;
        config.alpn_protocols.push(ALPN_HTTP2.to_vec());
        Ok(Arc::new(config))
    }

    /// Returns the TLS settings for a client of the public API.
    pub fn client(&self) -> ClientTls {
        ClientTls {
            ca: self.ca.clone(),
            cert: self.cert.clone(),
            key: self.key.clone(),
        }
    }

    /// Returns the TLS settings for peer connections. The peer's certificate must name the expected
    /// node.
    pub fn peer_tls(&self) -> Result<PeerTls, TlsError> {
        PeerTls::from_pem(&self.ca, &self.cert, &self.key)
    }
}

fn first_certificate(path: &Path, pem: &[u8]) -> Result<CertificateDer<'static>, CredentialsError> {
    CertificateDer::from_pem_slice(pem).map_err(|_| CredentialsError::Unusable {
        path: path.to_owned(),
        problem: "there is no certificate in this PEM file".to_owned(),
    })
}

pub fn uri_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    use x509_parser::extensions::GeneralName;
    use x509_parser::prelude::{FromDer, X509Certificate};

    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return Vec::new();
    };
    let Ok(Some(names)) = parsed.subject_alternative_name() else {
        return Vec::new();
    };

    let uris = names
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) => Some((*uri).to_owned()),
            _ => None,
        });
    uris.collect()
}

/// Identifies the caller of the public API from its certificate: a node or a person of this
/// cluster.
pub fn caller(
    cluster: &ClusterName,
    certificates: &[CertificateDer<'_>],
) -> Result<Principal, ApiError> {
    let names = certificates.first().map(uri_names).unwrap_or_default();
    names
        .iter()
        .find_map(|name| Principal::of_uri(cluster, name))
        .ok_or_else(|| {
            let problem = format!("the certificate names no node or user of cluster {cluster}");
            ApiError::new(ErrorReason::PermissionDenied, problem)
        })
}
