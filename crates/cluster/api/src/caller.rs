//! The caller of a call: its check, and its identity in a forwarded call.

use crate::error::ApiError;
use rustls_pki_types::CertificateDer;
use std::net::IpAddr;
use std::sync::Arc;
use tonic::metadata::MetadataMap;
use twinsite_model::Principal;

/// Identifies the caller from the certificates of the connection.
pub type CallerCheck =
    Arc<dyn Fn(&[CertificateDer<'static>]) -> Result<Principal, ApiError> + Send + Sync>;

pub(crate) const CALLER_CERTIFICATE: &str = "twinsite-caller-bin";

pub(crate) const CALLER_ADDRESS: &str = "twinsite-caller-address";

/// The original caller of a forwarded call.
pub(crate) struct ForwardedCaller {
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) address: Option<IpAddr>,
}

impl ForwardedCaller {
    /// Returns the caller that the sender names. A malformed certificate becomes an empty one,
    /// which is rejected.
    pub(crate) fn read(metadata: &MetadataMap) -> Option<Self> {
        let certificate = metadata
            .get_bin(CALLER_CERTIFICATE)?
            .to_bytes()
            .unwrap_or_default()
            .to_vec();
        let address = metadata
            .get(CALLER_ADDRESS)
            .and_then(|address| address.to_str().ok()?.parse().ok());
        Some(Self {
            certificate: certificate.into(),
            address,
        })
    }
}
