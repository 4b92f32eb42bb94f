//! The state of a node's certificates, and whether it can serve clients with them.

use super::preflight::validity_problem;
use twinsite_model::WallTime;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CertificatesState {
    /// One entry per certificate of the specification, in its order.
    pub certificates: Vec<CertificateState>,
    /// The certificates of automatic HTTPS, and the files that they replace.
    pub(super) automatic: Vec<CertificateState>,
    /// With `[acme]`: the time from which the cluster has no valid certificate of its own.
    pub(super) available_until: Option<WallTime>,
}

impl CertificatesState {
    /// Whether the certificate that [`Self::unusable_reason`] names has expired.
    pub fn has_first_expired(&self, now: WallTime) -> bool {
        let now = i64::try_from(now.0 / 1_000).unwrap_or(i64::MAX);
        let first = self.certificates.iter().chain(&self.automatic).next();
        first
            .and_then(|it| it.expires)
            .is_some_and(|end| now >= end)
    }

    /// Whether every certificate is loaded, if only in an older version.
    pub fn is_complete(&self) -> bool {
        self.certificates
            .iter()
            .all(|certificate| certificate.expires.is_some())
    }

    /// Returns the reason why no client can be served now; `None` if some can. One valid
    /// certificate among several serves some clients, which is better than none.
    pub fn unusable_reason(&self, now: WallTime) -> Option<String> {
        // While the cluster awaits a certificate, some node must own the address, or no challenge
        // could succeed.
        if self.is_complete() && self.available_until.is_some_and(|until| until <= now) {
            return None;
        }

        let now = i64::try_from(now.0 / 1_000).unwrap_or(i64::MAX);
        let not_read = || "none was read yet".to_owned();
        let mut reasons = Vec::new();
        for certificate in self.certificates.iter().chain(&self.automatic) {
            reasons.push(match certificate.begins.zip(certificate.expires) {
                // A valid certificate ends the search.
                Some((begins, expires)) => {
                    validity_problem(&certificate.name, begins, expires, now)?
                }
                None => certificate.problem.clone().unwrap_or_else(not_read),
            });
        }

        Some(reasons.into_iter().next().unwrap_or_else(not_read))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateState {
    /// Its name in the specification, or its host names.
    pub name: String,
    /// The host names of the active certificate.
    pub hosts: Vec<String>,
    /// Start of validity in seconds since 1970; `None` if no certificate is active.
    pub begins: Option<i64>,
    /// End of validity in seconds since 1970; `None` if no certificate is active.
    pub expires: Option<i64>,
    /// The reason why the current files could not be loaded.
    pub problem: Option<String>,
}
