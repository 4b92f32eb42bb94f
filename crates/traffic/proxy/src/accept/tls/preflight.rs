//! Preflight check of the certificates on this host.

use super::certificates::LoadedCertificate;
use crate::runtime::clock::wall_clock;
use std::time::Duration;
use twinsite_model::WallTime;
use twinsite_model::spec::CertificateSpec;

/// A certificate that expires within this time should already have been renewed. Let's Encrypt
/// certificates are renewed 30 days before they expire.
const REMAINING_VALIDITY_MIN: Duration = Duration::from_hours(14 * 24);

/// A problem with a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateFinding {
    /// Clients cannot be served with it.
    Unusable(String),
    /// The certificate expires soon and should have been renewed.
    EndsSoon(String),
}

/// Reads all certificates as a node does.
pub fn check_certificates(certificates: &[CertificateSpec]) -> Vec<CertificateFinding> {
    let provider = twinsite_connector::crypto_provider();
    let now = i64::try_from(wall_clock().0 / 1_000).unwrap_or(i64::MAX);
    let finding = |spec: &CertificateSpec| match LoadedCertificate::read(spec, &provider) {
        Err(error) => Some(CertificateFinding::Unusable(format!(
            "certificate `{}`: {error}",
            spec.name
        ))),
        Ok(loaded) => of_times(spec.name.as_str(), loaded.begins, loaded.expires, now),
    };
    certificates.iter().filter_map(finding).collect()
}

/// Returns why a certificate is not valid at `now`, or `None` if it is valid. All times are in
/// seconds since 1970.
pub(super) fn validity_problem(name: &str, begins: i64, expires: i64, now: i64) -> Option<String> {
    let date = |seconds: i64| {
        WallTime(
            u64::try_from(seconds)
                .unwrap_or_default()
                .saturating_mul(1_000),
        )
    };

    if now >= expires {
        Some(format!(
            "certificate `{name}` has ended: renew it (it was good until {})",
            date(expires)
        ))
    } else if now < begins {
        let begins = date(begins);
        Some(format!(
            "certificate `{name}` is not valid until {begins}: check the clock of this host \
             (`timedatectl`)"
        ))
    } else {
        None
    }
}

fn of_times(name: &str, begins: i64, expires: i64, now: i64) -> Option<CertificateFinding> {
    if let Some(what) = validity_problem(name, begins, expires, now) {
        return Some(CertificateFinding::Unusable(what));
    }
    let left = expires - now;
    let days = left / 86_400;
    let is_soon = left < i64::try_from(REMAINING_VALIDITY_MIN.as_secs()).unwrap_or(i64::MAX);
    is_soon.then(|| {
        CertificateFinding::EndsSoon(format!(
            "certificate `{name}` expires in {days} days: check why it was not renewed"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accept::tls::certificates::tests::written;

    #[test]
    fn files_are_read_as_a_node_reads_them() {
        let folder = tempfile::tempdir().unwrap();
        let good = written(&folder, "good", &["a.example"]);
        let missing = CertificateSpec {
            chain: folder.path().join("none.pem"),
            ..good.clone()
        };
        assert_eq!(check_certificates(std::slice::from_ref(&good)), []);

        let found = check_certificates(&[missing, good]);
        assert!(
            matches!(&found[..], [CertificateFinding::Unusable(what)] if what.contains("none.pem")),
            "{found:?}"
        );
    }

    #[test]
    fn expiry_is_reported_in_advance() {
        assert_eq!(of_times("meet", 0, 100 * 86_400, 0), None);
        let finding = of_times("meet", 0, 3 * 86_400, 0);
        assert!(
            matches!(finding, Some(CertificateFinding::EndsSoon(what)) if what.contains("3 days"))
        );

        for now in [4, 9] {
            assert!(
                matches!(
                    of_times("meet", 5, 9, now),
                    Some(CertificateFinding::Unusable(_))
                ),
                "{now}"
            );
        }
    }
}
