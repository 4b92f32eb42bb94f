//! Alarms before certificates expire: those of the nodes, as they report them, and those of
//! automatic HTTPS.

use super::notice::Alarm;
use crate::evidence::view::View;
use crate::report::CertificateView;
use std::time::Duration;
use twinsite_model::WallTime;

/// Time before expiry at which a certificate is due for renewal. Two months allow for holidays and
/// a second attempt.
pub const RENEWAL_DUE: Duration = Duration::from_secs(60 * DAY_MS / 1_000);
const DAY_MS: u64 = 24 * 3_600 * 1_000;

impl CertificateView {
    /// Returns the earlier expiry of the node's and the authority's certificate.
    pub fn first_end(&self) -> WallTime {
        self.ends.min(self.authority_ends)
    }
}

/// Returns the alarm while a certificate is due for renewal. It names only the day of the first
/// expiry, so that it stays the same alarm while the nodes are renewed one by one.
pub(crate) fn alarm(view: &View<'_>) -> Option<Alarm> {
    let members = view
        .leader_term
        .reports
        .all()
        .filter(|(_, report)| view.node(report.node).is_some());
    let ends = members.filter_map(|(_, report)| Some(report.certificate.as_ref()?.first_end()));
    first_day(ends, view.wall()).map(|day| Alarm::CertificateEnds { day })
}

/// Returns an alarm for each server certificate that the cluster fails to order.
pub(crate) fn order_alarms(view: &View<'_>) -> Vec<Alarm> {
    let records = view.state.acme.certificates.iter();
    let mut due: Vec<_> = records
        .filter(|(_, record)| record.needs_attention(view.wall()))
        .collect();
    if !due.is_empty() {
        let ordered = view.spec.acme_certificates();
        due.retain(|(hosts, _)| ordered.contains(hosts));
    }

    let alarms = due
        .into_iter()
        .map(|(hosts, record)| Alarm::CertificateNotRenewed {
            hosts: hosts.clone(),
            expires: record.current.as_ref().map(|current| current.expires),
        });
    alarms.collect()
}

/// Whether the cluster has TLS ports, and no certificate for them. Each node judges its certificate
/// files itself.
pub(crate) fn are_missing(view: &View<'_>) -> bool {
    let has_ordered = view
        .state
        .acme
        .certificates
        .values()
        .any(|record| record.is_available(view.wall()));
    view.spec.acme.is_some()
        && view.spec.certificates.is_empty()
        && !has_ordered
        && view.spec.speaks_tls()
}

/// Returns the start of the day of the earliest expiry, if that renewal is due.
fn first_day(ends: impl Iterator<Item = WallTime>, now: WallTime) -> Option<WallTime> {
    let first = ends.min().filter(|first| first.since(now) <= RENEWAL_DUE)?;
    Some(WallTime(first.0 / DAY_MS * DAY_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_names_the_first_day_two_months_ahead() {
        let day = |day: u64| WallTime(day * DAY_MS);
        let ends = || {
            [
                day(900).plus(Duration::from_secs(5)),
                day(825).plus(Duration::from_secs(7)),
            ]
            .into_iter()
        };
        assert_eq!(first_day(ends(), day(765)), None);
        assert_eq!(first_day(ends(), day(766)), Some(day(825)));
        assert_eq!(
            first_day(ends(), day(1_000)),
            Some(day(825)),
            "an end in the past counts, too"
        );
        assert_eq!(first_day(std::iter::empty(), day(766)), None);
    }
}
