//! Private keys of accounts and certificates.

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PublicKeyData, RsaKeySize};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use std::fmt;
use twinsite_connector::key_problem;
use twinsite_model::acme::{HostNames, KeyId};
use twinsite_model::spec::KeyType;

/// Maximum size of a key's PEM text, in bytes. It leaves room for a chain in the same file.
const PEM_BYTES_MAX: usize = 48 * 1024;

/// A private key. `Debug` prints only its identifier.
#[derive(Clone)]
pub struct PrivateKey {
    id: KeyId,
    pem: String,
}

impl PrivateKey {
    /// Generates a key. An RSA key takes up to seconds.
    pub fn generate(kind: KeyType) -> Result<Self, String> {
        let pair = match kind {
            KeyType::P256 => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
            KeyType::P384 => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384),
            KeyType::Rsa2048 => {
                KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_2048)
            }
            KeyType::Rsa4096 => {
                KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_4096)
            }
        };
        Self::from_pem(
            pair.map_err(|error| format!("no key could be generated: {error}"))?
                .serialize_pem(),
        )
    }

    /// Parses a key in PKCS#8, SEC1 or PKCS#1. The error never quotes the text.
    pub fn from_pem(pem: String) -> Result<Self, String> {
        if pem.len() > PEM_BYTES_MAX {
            return Err(format!("it has more than {PEM_BYTES_MAX} bytes"));
        }
        Ok(Self {
            id: key_id(&key_pair(&pem)?.subject_public_key_info()),
            pem,
        })
    }

    pub const fn id(&self) -> &KeyId {
        &self.id
    }

    /// Returns the secret PEM text.
    pub fn expose(&self) -> &str {
        &self.pem
    }

    pub(crate) fn der(&self) -> Result<PrivateKeyDer<'static>, String> {
        der(&self.pem)
    }

    /// Returns a certificate signing request in DER.
    pub(crate) fn signing_request(&self, hosts: &HostNames) -> Result<Vec<u8>, String> {
        let mut params =
            CertificateParams::new(hosts.to_vec()).map_err(|error| error.to_string())?;
        params.distinguished_name = DistinguishedName::new();
        let request = params
            .serialize_request(&key_pair(&self.pem)?)
            .map_err(|error| error.to_string())?;
        Ok(request.der().to_vec())
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PrivateKey({})", self.id)
    }
}

fn der(pem: &str) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| key_problem(pem.as_bytes(), &error))
}

fn key_pair(pem: &str) -> Result<KeyPair, String> {
    KeyPair::try_from(&der(pem)?)
        .map_err(|_| "the key is damaged or of an unknown type: use an ECDSA or RSA key".to_owned())
}

/// Returns the identifier of the key with this `SubjectPublicKeyInfo`.
pub(crate) fn key_id(public_key: &[u8]) -> KeyId {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, public_key).as_ref());
    KeyId::new(&hash)
}
