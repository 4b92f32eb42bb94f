//! The simulator's TLS server certificate.

use crate::config::SimulatorCertificateFiles;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

/// Maximum size of a PEM file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Failure to generate or load the certificate.
#[derive(Debug, thiserror::Error)]
pub enum SimulatorCertificateError {
    /// Generating the certificate failed.
    #[error("cannot generate a certificate for the names in `names`: {0}")]
    Make(#[from] rcgen::Error),
    /// A file cannot be read.
    #[error("certificate: {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The files are not a certificate and its matching key.
    #[error("certificate: {0}; `chain` and `key` must be matching PEM files")]
    Unusable(String),
}

/// A certificate with its key and its authority, in PEM.
pub(crate) struct ServerIdentity {
    pub(crate) authority: String,
    pub(crate) chain: String,
    pub(crate) key: String,
}

impl ServerIdentity {
    /// Generates a certificate signed by a new CA. The CA's key is discarded immediately.
    pub(crate) fn make(names: Vec<String>) -> Result<Self, SimulatorCertificateError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, "twinsite provider simulator");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let authority = params.self_signed(&key)?.pem();
        let issuer = Issuer::new(params, key);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(names)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

        let chain = params.signed_by(&key, &issuer)?.pem();
        Ok(Self {
            authority,
            chain,
            key: key.serialize_pem(),
        })
    }

    pub(crate) fn read(
        files: &SimulatorCertificateFiles,
    ) -> Result<Self, SimulatorCertificateError> {
        Ok(Self {
            authority: read(&files.authority)?,
            chain: read(&files.chain)?,
            key: read(&files.key)?,
        })
    }

    /// Builds the TLS server configuration.
    pub(crate) fn server(&self) -> Result<Arc<ServerConfig>, SimulatorCertificateError> {
        let unusable =
            |error: &dyn std::fmt::Display| SimulatorCertificateError::Unusable(error.to_string());
        let chain: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(self.chain.as_bytes()).collect();
        let chain = chain.map_err(|error| unusable(&error))?;
        let key =
            PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(|error| unusable(&error))?;

        let builder =
            ServerConfig::builder_with_provider(Arc::new(twinsite_connector::crypto_provider()));
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(&error))?;
        let mut config = builder
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .map_err(|error| unusable(&error))?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

fn read(path: &Path) -> Result<String, SimulatorCertificateError> {
    let read = || {
        if fs::metadata(path)?.len() > FILE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "longer than {FILE_BYTES_MAX} bytes"
            )));
        }
        fs::read_to_string(path)
    };
    read().map_err(|source| SimulatorCertificateError::Read {
        path: path.to_owned(),
        source,
    })
}
