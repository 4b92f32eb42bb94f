//! The reporting rule: if clients fail for 30 s, the status is not green, and an alarm about that
//! has been sent.

use crate::measure::hosts::Period;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Time for which clients may fail before an operator must know.
pub const REPORT_LIMIT: Duration = Duration::from_secs(30);
/// The alarms which report that clients fail.
const ABOUT_CLIENTS: [&str; 3] = ["not-served", "drift", "requests-fail"];
/// Time beyond the limit in which a cluster with a quorum must give one sample.
const SAMPLE_LIMIT: Duration = Duration::from_secs(4);

/// The information that an operator had at one moment. There is no sample without a quorum: the
/// status is then an error, and no leader can send an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperatorView {
    /// Time of the sample.
    pub at: Instant,
    /// Whether the status showed no problem.
    pub is_green: bool,
    /// Whether a notification had arrived for an alarm that was still raised.
    pub is_notified: bool,
    /// Whether such an alarm reported that clients fail.
    pub is_about_clients: bool,
}

impl OperatorView {
    /// Creates a sample from the names of the raised alarms, and of those that a notification has
    /// reported.
    pub fn new(
        at: Instant,
        is_green: bool,
        raised: &BTreeSet<String>,
        notified: &BTreeSet<String>,
    ) -> Self {
        let is_about_clients = raised
            .intersection(notified)
            .any(|name| ABOUT_CLIENTS.contains(&name.as_str()));
        Self {
            at,
            is_green,
            is_notified: !raised.is_disjoint(notified),
            is_about_clients,
        }
    }

    /// Whether the status and a notification both report a problem.
    pub const fn shows_problem(self) -> bool {
        !self.is_green && self.is_notified
    }
}

/// A moment at which clients had failed for too long without a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnreportedFailure {
    /// Time for which clients had failed.
    pub after: Duration,
    /// The operator's information; `None` if the status failed.
    pub view: Option<OperatorView>,
    /// The moment.
    pub at: Instant,
}

impl UnreportedFailure {
    /// Describes the violation in one line.
    pub fn describe(&self) -> String {
        let missing = match self.view.map(|view| (view.is_green, view.is_notified)) {
            None => "there was no status, despite a quorum",
            Some((true, false)) => "the status was green, and no alarm had been sent",
            Some((true, true)) => "the status was green",
            Some((false, true)) => "no alarm had reported it",
            Some((false, false)) => "no alarm had been sent",
        };
        format!(
            "clients had failed for {} ms, but {missing}",
            self.after.as_millis()
        )
    }
}

/// Returns the worst violation of the rule.
pub fn unreported(
    failing: &[Period],
    views: &[OperatorView],
    has_quorum: impl Fn(Period) -> bool,
) -> Option<UnreportedFailure> {
    let late = views
        .iter()
        .filter(|view| view.is_green || !view.is_about_clients)
        .filter_map(|view| {
            let period = failing
                .iter()
                .find(|period| (period.from..period.to).contains(&view.at))?;
            Some(UnreportedFailure {
                after: view.at.duration_since(period.from),
                view: Some(*view),
                at: view.at,
            })
        });

    let unsampled = failing.iter().filter(|period| {
        period.lasts() > REPORT_LIMIT + SAMPLE_LIMIT
            && !views
                .iter()
                .any(|view| (period.from + REPORT_LIMIT..period.to).contains(&view.at))
            && has_quorum(**period)
    });
    let unsampled = unsampled.map(|period| UnreportedFailure {
        after: period.lasts(),
        view: None,
        at: period.to,
    });
    late.chain(unsampled)
        .filter(|found| found.after > REPORT_LIMIT)
        .max_by_key(|found| found.after)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges one sample, for clients that fail from second 10 to second 60.
    fn judged(second: u64, is_green: bool, raised: &str, notified: &str) -> Option<String> {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let names = |names: &str| names.split_whitespace().map(str::to_owned).collect();
        let view = OperatorView::new(at(second), is_green, &names(raised), &names(notified));
        unreported(
            &[Period {
                from: at(10),
                to: at(60),
            }],
            &[view],
            |_| false,
        )
        .map(|found| found.describe())
    }

    #[test]
    fn long_failures_need_both_the_status_and_a_notification() {
        assert_eq!(judged(41, false, "drift", "drift"), None);
        let silent =
            "clients had failed for 31000 ms, but the status was green, and no alarm had been sent";
        assert_eq!(judged(41, true, "", "").unwrap(), silent);
        assert!(
            judged(41, true, "drift", "drift")
                .unwrap()
                .ends_with("the status was green")
        );

        assert!(
            judged(41, false, "drift", "")
                .unwrap()
                .ends_with("but no alarm had been sent")
        );
        assert!(
            judged(41, false, "drift", "no-standby").is_some(),
            "the notified alarm has ended"
        );
        assert!(
            judged(41, false, "no-standby", "no-standby")
                .unwrap()
                .ends_with("no alarm had reported it")
        );
    }

    #[test]
    fn only_a_lost_quorum_excuses_a_missing_status() {
        let from = Instant::now();
        let failing = [Period {
            from,
            to: from + Duration::from_secs(35),
        }];
        assert!(
            unreported(&failing, &[], |_| true)
                .unwrap()
                .describe()
                .ends_with("despite a quorum")
        );
        assert_eq!(unreported(&failing, &[], |_| false), None);
    }

    #[test]
    fn short_and_ended_failures_need_no_report() {
        assert_eq!(
            [judged(40, true, "", ""), judged(61, true, "", "")],
            [None, None]
        );
    }
}
