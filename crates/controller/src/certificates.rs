//! Certificates of the nodes, as they report them, and the alarm before the first of them ends.

use crate::notice::Alarm;
use crate::report::CertificateView;
use crate::view::View;
use std::time::Duration;
use twinsite_model::WallTime;

/// Time before the end of a certificate from which on its renewal is due: two months leave room for holidays and for a
/// second try.
pub const RENEWAL_DUE: Duration = Duration::from_secs(60 * DAY_MS / 1_000);
const DAY_MS: u64 = 24 * 3_600 * 1_000;

impl CertificateView {
    /// The earlier end of the two.
    pub fn first_end(&self) -> WallTime {
        self.ends.min(self.authority_ends)
    }
}

/// Raised while the renewal of a certificate is due. It names the day of the first end, so that it stays the same alarm
/// while the nodes get their new certificates one after the other.
pub(crate) fn alarm(view: &View<'_>) -> Option<Alarm> {
    let members = view.tenure.reports().filter(|(_, report)| view.node(report.node).is_some());
    let ends = members.filter_map(|(_, report)| Some(report.certificate.as_ref()?.first_end()));
    first_day(ends, view.wall()).map(|day| Alarm::CertificateEnds { day })
}

/// Begin of the day on which the first certificate ends whose renewal is due.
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
        let ends =
            || [day(900).plus(Duration::from_secs(5)), day(825).plus(Duration::from_secs(7))].into_iter();
        assert_eq!(first_day(ends(), day(765)), None);
        assert_eq!(first_day(ends(), day(766)), Some(day(825)));
        assert_eq!(first_day(ends(), day(1_000)), Some(day(825)), "an end in the past counts, too");
        assert_eq!(first_day(std::iter::empty(), day(766)), None);
    }
}
