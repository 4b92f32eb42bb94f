//! Responses to the challenges of a certificate authority: `http-01` (RFC 8555 section 8.3) and
//! `tls-alpn-01` (RFC 8737). They are replicated, so every node gives the same response.

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use http::{HeaderValue, Response, header};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use twinsite_model::State;
use twinsite_model::acme::ChallengeResponse;
use twinsite_model::spec::ChallengeKind;

/// The ALPN protocol of `tls-alpn-01`.
pub(crate) const ACME_TLS: &[u8] = b"acme-tls/1";
/// The path of `http-01`, in front of the token.
const HTTP_PATH: &str = "/.well-known/acme-challenge/";

/// The challenges of all running orders.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Challenges(Vec<ChallengeResponse>);

impl Challenges {
    pub(crate) fn of(state: &State) -> Self {
        let orders = state
            .acme
            .certificates
            .values()
            .filter_map(|record| record.order.as_ref());
        Self(
            orders
                .flat_map(|order| order.challenges.iter().cloned())
                .collect(),
        )
    }

    /// Returns the response to an `http-01` request. Unknown tokens take the routes, so that an
    /// ACME client behind the proxy keeps working.
    pub(crate) fn http_response(&self, path: &str) -> Option<Response<Bytes>> {
        let is_asked = |challenge: &&ChallengeResponse| {
            challenge.kind == ChallengeKind::Http
                && path.strip_prefix(HTTP_PATH) == Some(&challenge.token)
        };
        let mut response = Response::new(Bytes::from(
            self.0.iter().find(is_asked)?.key_authorization.clone(),
        ));
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/octet-stream"),
        );
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Some(response)
    }

    /// Generates the certificate of each `tls-alpn-01` challenge, by host name.
    pub(super) fn certificates(
        &self,
        provider: &CryptoProvider,
    ) -> Vec<(String, Arc<CertifiedKey>)> {
        let generate = |challenge: &ChallengeResponse| match certificate(challenge, provider) {
            Ok(certificate) => Some((challenge.host.clone(), Arc::new(certificate))),
            Err(error) => {
                tracing::warn!(
                    host = challenge.host,
                    %error,
                    "challenge certificate could not be generated"
                );
                None
            }
        };

        self.0
            .iter()
            .filter(|challenge| challenge.kind == ChallengeKind::TlsAlpn)
            .filter_map(generate)
            .collect()
    }
}

fn certificate(
    challenge: &ChallengeResponse,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Box<dyn std::error::Error>> {
    let mut params = CertificateParams::new([challenge.host.clone()])?;
    let hash = digest(&SHA256, challenge.key_authorization.as_bytes());
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(hash.as_ref())];
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let chain = vec![params.self_signed(&key)?.der().clone()];
    let key = provider
        .key_provider
        .load_private_key(PrivateKeyDer::Pkcs8(key.serialize_der().into()))?;
    // `from_der` would reject the critical extension.
    Ok(CertifiedKey::new(chain, key))
}
