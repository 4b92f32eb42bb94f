//! Describes a chain of certificates by the authorities through which a client could accept it.

use aws_lc_rs::digest::{Context, SHA256};
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use std::sync::LazyLock;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate};

/// A host without a list of authorities takes every chain for a private one.
static PUBLIC_AUTHORITIES: LazyLock<RootCertStore> =
    LazyLock::new(|| twinsite_connector::roots(None).unwrap_or_else(|_| RootCertStore::empty()));

/// A chain as clients get it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PresentedChain {
    /// Whether this host's list of authorities accepts it.
    pub is_public: bool,
    /// A digest of each issuer, from that of the server's certificate up to the first gap.
    pub issuers: Vec<u64>,
}

impl PresentedChain {
    /// Returns `None` unless the server's own certificate is valid now.
    pub(super) fn of(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let (leaf, intermediates) = chain.split_first()?;
        let mut current = valid(leaf)?;
        let mut unused: Vec<_> = intermediates.iter().filter_map(valid).collect();

        let mut issuers = vec![issuer_digest(&current)];
        while let Some(next) = unused.iter().position(|it| has_issued(it, &current)) {
            current = unused.swap_remove(next);
            issuers.push(issuer_digest(&current));
        }

        Some(Self {
            is_public: is_public(leaf, intermediates),
            issuers,
        })
    }
}

fn valid<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    parsed.validity().is_valid().then_some(parsed)
}

fn has_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    // A self-signed certificate ends the chain, and need not name its own key.
    let is_root = issuer.subject().as_raw() == issuer.issuer().as_raw();
    !is_root && issuer.subject().as_raw() == certificate.issuer().as_raw()
}

/// Two authorities may have the same name, so the digest includes the identifier of the key.
fn issuer_digest(certificate: &X509Certificate<'_>) -> u64 {
    let mut digest = Context::new(&SHA256);
    digest.update(certificate.issuer().as_raw());
    for extension in certificate.iter_extensions() {
        if let ParsedExtension::AuthorityKeyIdentifier(authority) = extension.parsed_extension()
            && let Some(key) = &authority.key_identifier
        {
            digest.update(key.0);
        }
    }

    let digest = digest.finish();
    u64::from_be_bytes(digest.as_ref().first_chunk().copied().unwrap_or_default())
}

fn is_public(leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> bool {
    let algorithms = twinsite_connector::crypto_provider().signature_verification_algorithms;
    let verified = ParsedCertificate::try_from(leaf).and_then(|leaf| {
        let now = UnixTime::now();
        let roots = &PUBLIC_AUTHORITIES;
        verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms.all)
    });
    verified.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

    fn authority(name: &str) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        params.use_authority_key_identifier_extension = true;
        params
    }

    #[test]
    fn the_issuers_end_at_the_first_gap_of_the_chain() {
        let key = || KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let root = CertifiedIssuer::self_signed(authority("root"), key()).unwrap();
        let middle = CertifiedIssuer::signed_by(authority("middle"), key(), &root).unwrap();
        let mut params = CertificateParams::new(["meet.example.org".to_owned()]).unwrap();
        let leaf = params.signed_by(&key(), &middle).unwrap();

        let issuers = |chain: &[&CertificateDer<'static>]| {
            let chain: Vec<_> = chain.iter().copied().cloned().collect();
            PresentedChain::of(&chain).map(|it| it.issuers)
        };
        let whole = issuers(&[leaf.der(), middle.der()]).unwrap();
        assert_eq!(whole.len(), 2);
        assert_eq!(
            issuers(&[leaf.der(), root.der(), middle.der()]).unwrap(),
            whole
        );
        assert_eq!(issuers(&[leaf.der(), root.der()]).unwrap(), whole[..1]);

        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        let expired = params.signed_by(&key(), &middle).unwrap();
        assert_eq!(issuers(&[expired.der(), middle.der()]), None);
    }
}
