//! Verification of server certificates.

use crate::pem::pem_problem;
use crate::target::ConnectTarget;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_model::spec::UpstreamTlsSpec;

/// Time until CA files are read again.
const BELIEVED: Duration = Duration::from_secs(60);

/// Cache of TLS client configurations, by their settings.
#[derive(Debug, Default)]
pub(crate) struct TlsConfigCache(Mutex<HashMap<UpstreamTlsSpec, (Instant, Arc<ClientConfig>)>>);

impl TlsConfigCache {
    /// Returns the TLS configuration for a target, and the name that its certificate must have.
    pub(crate) fn of(
        &self,
        target: &ConnectTarget,
    ) -> Result<(Arc<ClientConfig>, ServerName<'static>), String> {
        let host = target.tls.name.as_deref().unwrap_or(target.host());
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| format!("`{host}` is not a valid server name"))?;
        let mut known = self.0.lock();
        let now = Instant::now();
        if let Some((since, config)) = known.get(&target.tls)
            && now < *since + BELIEVED
        {
            return Ok((Arc::clone(config), name));
        }

        let config = Arc::new(config(&target.tls).map_err(|error| error.to_string())?);
        known.retain(|_, (since, _)| now < *since + BELIEVED);
        known.insert(target.tls.clone(), (now, Arc::clone(&config)));
        Ok((config, name))
    }
}

/// Reasons for which a TLS client cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsSetupError {
    /// A CA file cannot be used.
    #[error("{}: {problem}; name a PEM file with the certificates of authorities", path.display())]
    Authorities {
        path: PathBuf,
        /// The reason.
        problem: String,
    },
    /// This host has no CA certificates.
    #[error(
        "this host has no certificate authorities; install the package `ca-certificates`, or \
         name a file"
    )]
    NoAuthorities,
    /// TLS cannot be set up.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
}

fn config(spec: &UpstreamTlsSpec) -> Result<ClientConfig, TlsSetupError> {
    let mut config = if spec.verify {
        client_config(spec.ca_file.as_deref())?
    } else {
        let provider = Arc::new(crypto_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?;
        builder
            .dangerous()
            .with_custom_certificate_verifier(accept_any_certificate(provider))
            .with_no_client_auth()
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// The cryptography of all TLS clients and servers.
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

/// Configures a TLS client that trusts the authorities in a PEM file, or else those of this host.
pub fn client_config(authorities: Option<&Path>) -> Result<ClientConfig, TlsSetupError> {
    let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()?;
    Ok(builder
        .with_root_certificates(roots(authorities)?)
        .with_no_client_auth())
}

/// Returns the authorities in a PEM file, or else those of this host.
pub fn roots(authorities: Option<&Path>) -> Result<RootCertStore, TlsSetupError> {
    let mut roots = RootCertStore::empty();
    let Some(path) = authorities else {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        return if roots.is_empty() {
            Err(TlsSetupError::NoAuthorities)
        } else {
            Ok(roots)
        };
    };

    let to_error = |problem: String| TlsSetupError::Authorities {
        path: path.to_owned(),
        problem,
    };
    let pem = twinsite_diagnostics::read_pem(path).map_err(|error| to_error(error.to_string()))?;
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let certificate =
            certificate.map_err(|error| to_error(format!("not PEM: {}", pem_problem(&error))))?;
        roots
            .add(certificate)
            .map_err(|error| to_error(error.to_string()))?;
    }

    if roots.is_empty() {
        Err(to_error("there is no certificate in it".to_owned()))
    } else {
        Ok(roots)
    }
}

pub fn accept_any_certificate(provider: Arc<CryptoProvider>) -> Arc<dyn ServerCertVerifier> {
    Arc::new(AcceptAnyCertificate(provider))
}

/// Accepts any certificate, for `verify = false`. The traffic is encrypted, but the peer is not
/// authenticated.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            cert,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            cert,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_another_kind_among_authorities_is_skipped() {
        let pem = rcgen::generate_simple_self_signed(["a".to_owned()])
            .unwrap()
            .cert
            .pem();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            pem.replace(" CERTIFICATE", " TRUSTED CERTIFICATE") + &pem,
        )
        .unwrap();
        assert_eq!(roots(Some(file.path())).unwrap().len(), 1);
    }
}
