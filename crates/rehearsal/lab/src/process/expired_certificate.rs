//! An expired certificate.

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use twinsite_pki::{IssuanceError, IssuedCertificate};

/// Creates a certificate for `host` that expired years ago, with its key.
pub(super) fn make(host: &str) -> Result<IssuedCertificate, IssuanceError> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2020, 12, 31);
    Ok(IssuedCertificate {
        certificate: params.self_signed(&key)?.pem(),
        key: key.serialize_pem(),
    })
}
