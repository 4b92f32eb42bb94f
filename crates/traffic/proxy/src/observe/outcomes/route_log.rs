//! Finds the routes on which the clients' results contradict the probes: all clients fail, or they
//! are served although every probe fails. It reads no clock: each sample is a second.

use super::{Outcome, OutcomeCounts, OutcomeSample, OutcomeScope};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Seconds by which a sample can be older than the probes' result.
const SAMPLE_LAG: u64 = 2;
/// Seconds without a failure after which earlier failures no longer count.
const QUIET_SECONDS_MAX: u64 = 15;
/// Seconds without a failure after which passing probes outweigh the failures.
const STALE_SECONDS: u64 = 4;
/// Number of seconds with only failures that show a failing route. One failed request does not.
const FAILED_SECONDS_MIN: u32 = 3;

/// What the clients of a route get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteTraffic {
    /// The last clients were served, although every upstream fails its probes.
    ServedDespiteProbes,
    /// Every request fails.
    Failing {
        /// Time from the first failure until this result.
        detection: Duration,
        /// Whether every upstream fails its probes too.
        probes_fail: bool,
    },
}

/// The other evidence against a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Suspicion {
    None,
    /// A high share of the clients has been failing, in a way that one client cannot feign.
    ClientsFail,
    /// Every upstream fails this node's probes.
    ProbesFail,
}

/// The recent results of each route, by the routes' ids.
#[derive(Debug, Default)]
pub(super) struct RouteLog {
    second: u64,
    routes: BTreeMap<u64, RouteHistory>,
}

#[derive(Debug, Default)]
struct RouteHistory {
    /// The last second with a response below 400.
    succeeded_at: Option<u64>,
    probes_fail_since: Option<u64>,
    failures: Option<FailureRun>,
}

/// The failures since the last request that did not fail.
#[derive(Debug)]
struct FailureRun {
    began_at: u64,
    last_at: u64,
    failed_seconds: u32,
    detected_at: Option<u64>,
}

impl RouteLog {
    /// Adds the next second.
    pub(super) fn advance(&mut self, sample: &OutcomeSample) {
        self.second += 1;

        let mut totals = BTreeMap::<_, OutcomeCounts>::new();
        for (key, counts) in sample {
            if let OutcomeScope::Requests { route, .. } = key.scope {
                *totals.entry(route).or_default() += *counts;
            }
        }

        for (route, counts) in totals {
            self.routes
                .entry(route)
                .or_default()
                .record(self.second, counts);
        }
    }

    /// Returns the routes whose probes all failed at the last review.
    pub(super) fn with_failing_probes(&self) -> BTreeSet<u64> {
        let failing = self
            .routes
            .iter()
            .filter(|(_, it)| it.probes_fail_since.is_some());
        failing.map(|(route, _)| *route).collect()
    }

    /// Returns the routes with a noteworthy result. `suspicion` gives `None` for a removed route.
    pub(super) fn review(
        &mut self,
        routes: impl Iterator<Item = u64>,
        suspicion: impl Fn(u64) -> Option<Suspicion>,
    ) -> Vec<(u64, RouteTraffic)> {
        // The probes of a route may fail long before its first client comes.
        for route in routes {
            self.routes.entry(route).or_default();
        }

        let mut results = Vec::new();
        self.routes.retain(|route, history| {
            let Some(suspicion) = suspicion(*route) else {
                return false;
            };
            let traffic = history.review(self.second, suspicion);
            results.extend(traffic.map(|traffic| (*route, traffic)));
            true
        });
        results
    }
}

impl RouteHistory {
    fn record(&mut self, now: u64, counts: OutcomeCounts) {
        if counts[Outcome::Served] > 0 {
            self.succeeded_at = Some(now);
        }
        if counts[Outcome::Served] + counts[Outcome::Rejected] > 0 {
            self.failures = None;
            return;
        }

        let run = self.failures.get_or_insert(FailureRun {
            began_at: now,
            last_at: now,
            failed_seconds: 0,
            detected_at: None,
        });
        run.last_at = now;
        run.failed_seconds = run.failed_seconds.saturating_add(1);
    }

    fn review(&mut self, now: u64, suspicion: Suspicion) -> Option<RouteTraffic> {
        if suspicion == Suspicion::ProbesFail {
            self.probes_fail_since.get_or_insert(now);
        } else if self.probes_fail_since.take().is_some() {
            // The probes have explained the failures so far, and now show the repair.
            self.failures = None;
        }
        self.failures
            .take_if(|run| now > run.last_at + QUIET_SECONDS_MAX);

        if suspicion != Suspicion::None
            && let Some(run) = &mut self.failures
            && (suspicion == Suspicion::ProbesFail || now < run.last_at + STALE_SECONDS)
            && run.failed_seconds >= FAILED_SECONDS_MIN
        {
            self.succeeded_at = None;
            let detected_at = *run.detected_at.get_or_insert(now);
            let detection = Duration::from_secs(detected_at - run.began_at);
            return Some(RouteTraffic::Failing {
                detection,
                probes_fail: suspicion == Suspicion::ProbesFail,
            });
        }

        // A success that is certainly newer than the probes' failure stays valid in a quiet hour.
        let succeeded_at = self.succeeded_at?;
        let is_after_probes = succeeded_at > self.probes_fail_since? + SAMPLE_LAG;
        let is_current = self.failures.is_none() && now <= succeeded_at + SAMPLE_LAG;
        (is_after_probes || is_current).then_some(RouteTraffic::ServedDespiteProbes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::outcomes::OutcomeKey;
    use Outcome::{ErrorStatus, Rejected, Served};
    use Suspicion::{ClientsFail, ProbesFail};

    /// Returns the result after some seconds, each of which has these outcomes.
    fn run(
        log: &mut RouteLog,
        seconds: u32,
        outcomes: &[Outcome],
        suspicion: Suspicion,
    ) -> Option<RouteTraffic> {
        let key = OutcomeKey {
            scope: OutcomeScope::Requests {
                route: 1,
                upstream: None,
            },
            client: [192, 0, 2, 1].into(),
        };
        let entry = |outcome: &Outcome| {
            let mut counts = OutcomeCounts::default();
            counts[*outcome] = 1;
            (key, counts)
        };

        let mut result = None;
        for _ in 0..seconds {
            log.advance(&outcomes.iter().map(entry).collect());
            result = log.review(1..=1, |_| Some(suspicion)).pop();
        }
        result.map(|(_, traffic)| traffic)
    }

    #[test]
    fn a_served_client_outweighs_probes_until_requests_keep_failing() {
        let served = Some(RouteTraffic::ServedDespiteProbes);
        let mut log = RouteLog::default();
        assert_eq!(run(&mut log, 10, &[Rejected], ProbesFail), None);
        assert_eq!(run(&mut log, 1, &[Served], ProbesFail), served);
        assert_eq!(run(&mut log, 1, &[ErrorStatus], ProbesFail), served);
        assert_eq!(run(&mut log, 3_600, &[], ProbesFail), served);

        let detection = Duration::from_secs(2);
        assert_eq!(
            run(&mut log, 5, &[ErrorStatus], ProbesFail),
            Some(RouteTraffic::Failing {
                detection,
                probes_fail: true
            })
        );
        assert_eq!(run(&mut log, 60, &[], ProbesFail), None);
    }

    #[test]
    fn a_success_from_before_the_probes_failed_expires() {
        let mut log = RouteLog::default();
        assert_eq!(run(&mut log, 10, &[Served], Suspicion::None), None);
        run(&mut log, 1, &[Served], ProbesFail);
        assert_eq!(run(&mut log, 3, &[], ProbesFail), None);
    }

    #[test]
    fn a_route_with_passing_probes_fails_only_if_all_requests_do() {
        let mut log = RouteLog::default();
        assert_eq!(run(&mut log, 20, &[Served, ErrorStatus], ClientsFail), None);
        assert_eq!(run(&mut log, 10, &[ErrorStatus], Suspicion::None), None);

        let detection = Duration::from_secs(10);
        assert_eq!(
            run(&mut log, 9, &[ErrorStatus], ClientsFail),
            Some(RouteTraffic::Failing {
                detection,
                probes_fail: false
            })
        );
        assert_eq!(run(&mut log, 4, &[], ClientsFail), None);
        assert!(run(&mut log, 1, &[ErrorStatus], ClientsFail).is_some());
        assert_eq!(run(&mut log, 1, &[Served], ClientsFail), None);
    }

    #[test]
    fn failures_end_with_the_probes_that_explained_them() {
        let mut log = RouteLog::default();
        assert!(run(&mut log, 20, &[ErrorStatus], ProbesFail).is_some());
        assert_eq!(run(&mut log, 1, &[], ClientsFail), None);
    }
}
