//! Status of this process's own certificate: whether other nodes accept it now, and when it
//! expires.
//!
//! Readiness, `check`, `status`, metrics and alarms share this module, so that they all give the
//! same reason and remedy.

use crate::config::HostConfig;
use crate::identity::{CredentialsError, TlsCredentials, uri_names};
use crate::live_credentials;
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::RENEWAL_DUE;
use twinsite_model::{CertificateSerial, ClusterName, NodeId, Principal, WallTime};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

/// Contents of a certificate that decide whether it is accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateStatus {
    /// Serial number.
    pub serial: CertificateSerial,
    /// URI names: a certificate of the cluster has one, `twinsite://CLUSTER/node/3`.
    pub names: Vec<String>,
    /// Start of the validity period.
    pub begins: WallTime,
    /// End of the validity period, inclusive.
    pub ends: WallTime,
    /// End of the CA certificate's validity period, inclusive.
    pub authority_ends: WallTime,
    /// Whether the CA in `tls.ca` signed the certificate.
    pub signed: bool,
}

/// Reason why other nodes refuse a certificate: one line with the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateProblem {
    /// The certificate cannot be parsed.
    #[error("the certificate cannot be read: copy this host's files again")]
    Unreadable,
    /// The certificate has expired.
    #[error(
        "the certificate expired on {}: run `twinsite credentials renew` on the host that has the \
         cluster's folder",
        day(*.0)
    )]
    Ended(WallTime),
    /// The certificate is not valid yet.
    #[error(
        "the certificate is not valid before {begins}, but this host's clock shows {now}: set \
         the clock (`timedatectl set-ntp true`)"
    )]
    NotYetValid {
        /// Start of the validity period.
        begins: WallTime,
        /// The clock of this host.
        now: WallTime,
    },
    /// The CA in `tls.ca` did not sign the certificate.
    #[error(
        "the certificate was not signed by the authority in tls.ca: copy both files from the \
         same folder"
    )]
    OtherAuthority,
    /// The certificate belongs to another node.
    #[error(
        "the certificate belongs to {found}, this node is {expected}: give it its own certificate"
    )]
    OtherNode {
        /// The certificate's URI names.
        found: String,
        /// The expected URI name.
        expected: String,
    },
}

impl CertificateStatus {
    /// Reads the certificate of a process. A missing or damaged CA certificate makes it unreadable.
    pub fn of(credentials: &TlsCredentials) -> Result<Self, CertificateProblem> {
        Self::read(credentials.ca(), credentials.cert()).ok_or(CertificateProblem::Unreadable)
    }

    /// Reads a certificate chain and the CA certificate, both in PEM.
    pub fn read(authority: &[u8], chain: &[u8]) -> Option<Self> {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(chain)
            .collect::<Result<_, _>>()
            .ok()?;
        let authorities: Vec<_> = CertificateDer::pem_slice_iter(authority)
            .collect::<Result<_, _>>()
            .ok()?;
        let (own, intermediates) = chain.split_first()?;
        let (_, certificate) = X509Certificate::from_der(own).ok()?;
        let ends = authorities.iter().filter_map(|authority| {
            let (_, authority) = X509Certificate::from_der(authority).ok()?;
            Some(wall_time(authority.validity().not_after))
        });

        let begins = wall_time(certificate.validity().not_before);
        Some(Self {
            serial: serial(own)?,
            names: uri_names(own),
            begins,
            ends: wall_time(certificate.validity().not_after),
            authority_ends: ends.max()?,
            signed: is_signed(&authorities, own, intermediates, begins),
        })
    }

    /// Reads a certificate without regard to its CA.
    pub fn read_without_ca(certificate: &str) -> Option<Self> {
        Self::read(certificate.as_bytes(), certificate.as_bytes())
    }

    /// Returns the reason why peers would reject the certificate from `node` at `now`; `None` if
    /// they accept it.
    pub fn problem(
        &self,
        cluster: &ClusterName,
        node: NodeId,
        now: WallTime,
    ) -> Option<CertificateProblem> {
        let expected = Principal::Node(node).uri(cluster);
        if !self.names.contains(&expected) {
            let found = if self.names.is_empty() {
                "no node".to_owned()
            } else {
                self.names.join(", ")
            };
            return Some(CertificateProblem::OtherNode { found, expected });
        }
        self.unusable(now)
    }

    /// Checks only the signature and the validity period, so it applies to any subject.
    pub fn unusable(&self, now: WallTime) -> Option<CertificateProblem> {
        if !self.signed {
            Some(CertificateProblem::OtherAuthority)
        } else if now < self.begins {
            Some(CertificateProblem::NotYetValid {
                begins: self.begins,
                now,
            })
        } else if now > self.ends {
            Some(CertificateProblem::Ended(self.ends))
        } else {
            None
        }
    }

    /// Returns the earlier expiry of the certificate and its CA, once renewal is due
    /// ([`RENEWAL_DUE`]).
    pub fn renewal_due(&self, now: WallTime) -> Option<WallTime> {
        Some(self.ends.min(self.authority_ends)).filter(|end| end.since(now) <= RENEWAL_DUE)
    }
}

/// Adds the findings for `check`: a problem if peers would reject the certificate, a warning if it
/// expires soon.
pub fn preflight_check(
    loaded: &HostConfig,
    problems: &mut Vec<String>,
    warnings: &mut Vec<String>,
) -> Result<(), CredentialsError> {
    let now = TokioRuntime::wall_now();
    let status = match CertificateStatus::of(&live_credentials::load(loaded)?) {
        Ok(status) => status,
        Err(unreadable) => {
            problems.push(unreadable.to_string());
            return Ok(());
        }
    };

    if let Some(problem) = status.problem(&loaded.spec.cluster, loaded.me.id, now) {
        problems.push(problem.to_string());
    } else if let Some(end) = status.renewal_due(now) {
        warnings.push(format!(
            "the certificate expires on {}: run `twinsite credentials renew` on the host that has \
             the cluster's folder",
            day(end)
        ));
    }
    Ok(())
}

/// Whether one of these CAs signed the certificate. The validity period is checked separately.
fn is_signed(
    authorities: &[CertificateDer<'static>],
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    begins: WallTime,
) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities.iter().cloned());
    let provider = Arc::new(twinsite_connector::crypto_provider());
    let Ok(verifier) =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build()
    else {
        return false;
    };

    let valid_at =
        UnixTime::since_unix_epoch(Duration::from_millis(begins.0) + Duration::from_secs(1));
    verifier
        .verify_client_cert(own, intermediates, valid_at)
        .is_ok()
}

pub fn serial(certificate: &CertificateDer<'_>) -> Option<CertificateSerial> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    certificate.serial.to_str_radix(16).parse().ok()
}

fn wall_time(at: ASN1Time) -> WallTime {
    WallTime(
        u64::try_from(at.timestamp())
            .unwrap_or(0)
            .saturating_mul(1_000),
    )
}

/// The date of a point in time, as `2029-03-26`.
pub fn day(at: WallTime) -> String {
    at.to_string().chars().take(10).collect()
}

/// Whether the first certificate of a PEM text names itself as its issuer.
pub fn is_self_signed(pem: &str) -> bool {
    let parts = x509_parser::pem::Pem::iter_from_buffer(pem.as_bytes());
    let first = parts.flatten().find(|part| part.label == "CERTIFICATE");
    first.is_some_and(|part| {
        part.parse_x509()
            .is_ok_and(|it| it.issuer().as_raw() == it.subject().as_raw())
    })
}

#[cfg(test)]
mod tests {
    use crate::certificate_status::*;
    use twinsite_model::{PersonName, Role};
    use twinsite_pki::CertificateAuthority;

    const NODE: NodeId = NodeId(3);
    const DAY: Duration = Duration::from_secs(24 * 3_600);

    fn meet() -> ClusterName {
        ClusterName::new("meet").unwrap()
    }

    fn status(authority: &CertificateAuthority, certificate: &str) -> CertificateStatus {
        CertificateStatus::read(authority.pem().as_bytes(), certificate.as_bytes()).unwrap()
    }

    #[test]
    fn a_certificate_is_accepted_throughout_its_validity_period() {
        let authority = CertificateAuthority::new(&meet()).unwrap();
        let status = status(&authority, &authority.node(NODE, &[]).unwrap().certificate);
        let problem = |now| status.problem(&meet(), NODE, now);
        assert_eq!(problem(status.begins), None);
        assert_eq!(problem(status.ends), None);
        assert_eq!(
            problem(status.ends.plus(DAY)),
            Some(CertificateProblem::Ended(status.ends))
        );

        let begins = status.begins;
        let now = WallTime(status.begins.0 - 1);
        assert_eq!(
            problem(now),
            Some(CertificateProblem::NotYetValid { begins, now })
        );
        assert!(status.authority_ends > status.ends);
    }

    #[test]
    fn a_certificate_of_another_node_or_authority_is_refused() {
        let authority = CertificateAuthority::new(&meet()).unwrap();
        let other = CertificateAuthority::new(&meet())
            .unwrap()
            .node(NODE, &[])
            .unwrap();
        let other = status(&authority, &other.certificate);
        let now = other.begins.plus(DAY);
        assert_eq!(
            other.problem(&meet(), NODE, now),
            Some(CertificateProblem::OtherAuthority)
        );

        let own = status(&authority, &authority.node(NODE, &[]).unwrap().certificate);
        let message = own.problem(&meet(), NodeId(4), now).unwrap().to_string();
        assert!(
            message
                .contains("belongs to twinsite://meet/node/3, this node is twinsite://meet/node/4"),
            "{message}"
        );

        let ada = authority
            .person(Role::Admin, &PersonName::new("ada").unwrap())
            .unwrap();
        let ada = status(&authority, &ada.certificate);
        assert_eq!(ada.unusable(now), None);
        assert!(matches!(
            ada.problem(&meet(), NODE, now),
            Some(CertificateProblem::OtherNode { .. })
        ));
        assert_eq!(
            CertificateStatus::read(authority.pem().as_bytes(), b"nonsense"),
            None
        );
    }

    #[test]
    fn renewal_is_due_two_months_before_the_end() {
        let authority = CertificateAuthority::new(&meet()).unwrap();
        let status = status(&authority, &authority.node(NODE, &[]).unwrap().certificate);
        let before = |days: u32| WallTime(status.ends.0 - (DAY * days).as_millis() as u64);
        assert_eq!(status.renewal_due(before(61)), None);
        assert_eq!(status.renewal_due(before(60)), Some(status.ends));
        assert_eq!(status.renewal_due(before(0).plus(DAY)), Some(status.ends));
    }
}
