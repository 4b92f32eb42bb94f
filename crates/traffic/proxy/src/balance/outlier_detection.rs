//! This node's own state of an upstream, in addition to the cluster's verdict: ejection after
//! failures, and slow start.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use twinsite_model::spec::HealthSpec;

/// The ejection time doubles each time, up to this multiple of the first.
const EJECT_FACTOR_MAX: u32 = 10;
/// Minimum fraction of its share that an upstream gets during slow start.
const SHARE_MIN: f64 = 0.05;

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the milliseconds since the first call; never zero.
fn now() -> u64 {
    u64::try_from(EPOCH.elapsed().as_millis()).unwrap_or(u64::MAX - 1) + 1
}

/// Ejects an upstream after consecutive failures (`health.eject_after`).
#[derive(Debug, Default)]
pub(crate) struct OutlierDetector {
    failures: AtomicU32,
    ejections: AtomicU32,
    ejected_until: AtomicU64,
}

impl OutlierDetector {
    /// Records a failed request. Returns whether this failure ejects the upstream.
    pub(crate) fn record_failure(&self, health: &HealthSpec) -> bool {
        if health.eject_after == 0 {
            return false;
        }

        let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
        if failures < health.eject_after || self.is_ejected() {
            return false;
        }

        self.failures.store(0, Ordering::Relaxed);
        let before = self.ejections.fetch_add(1, Ordering::Relaxed);
        let factor = 1_u32
            .checked_shl(before)
            .unwrap_or(u32::MAX)
            .clamp(1, EJECT_FACTOR_MAX);
        let until = now()
            + u64::try_from((health.eject_for.0 * factor).as_millis()).unwrap_or(u64::MAX / 2);
        self.ejected_until.store(until, Ordering::Relaxed);
        true
    }

    /// Records a response from the upstream.
    pub(crate) fn record_success(&self) {
        // Read before writing, so that the cache line stays shared between cores.
        if self.failures.load(Ordering::Relaxed) != 0 {
            self.failures.store(0, Ordering::Relaxed);
        }
        if self.ejections.load(Ordering::Relaxed) != 0 && !self.is_ejected() {
            self.ejections.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_ejected(&self) -> bool {
        let until = self.ejected_until.load(Ordering::Relaxed);
        until != 0 && now() < until
    }
}

/// The start and length of an upstream's slow start (`health.slow_start`).
#[derive(Debug, Default)]
pub(crate) struct SlowStart {
    since: AtomicU64,
    duration: AtomicU64,
}

impl SlowStart {
    /// Starts the slow start, because the upstream is healthy again.
    pub(crate) fn begin(&self, duration: Duration) {
        self.duration.store(
            u64::try_from(duration.as_millis()).unwrap_or(u64::MAX / 2),
            Ordering::Relaxed,
        );
        self.since.store(now(), Ordering::Relaxed);
    }

    /// Returns the fraction of its share that the upstream gets; `None` outside slow start.
    pub(crate) fn share(&self) -> Option<f64> {
        let since = self.since.load(Ordering::Relaxed);
        let duration = self.duration.load(Ordering::Relaxed);
        if since == 0 || duration == 0 {
            return None;
        }
        let elapsed = now().saturating_sub(since);
        (elapsed < duration).then(|| (elapsed as f64 / duration as f64).max(SHARE_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::spec::HumanDuration;

    fn health() -> HealthSpec {
        HealthSpec {
            eject_after: 3,
            eject_for: HumanDuration(Duration::from_millis(100)),
            ..HealthSpec::default()
        }
    }

    #[test]
    fn only_consecutive_failures_eject() {
        let outlier_detector = OutlierDetector::default();
        for _ in 0..10 {
            assert!(
                !outlier_detector.record_failure(&health())
                    && !outlier_detector.record_failure(&health())
            );
            outlier_detector.record_success();
        }

        assert!(!outlier_detector.is_ejected());
        assert!(
            !outlier_detector.record_failure(&health())
                && !outlier_detector.record_failure(&health())
                && outlier_detector.record_failure(&health())
        );
        assert!(outlier_detector.is_ejected());
        assert!(
            !OutlierDetector::default().record_failure(&HealthSpec::default()),
            "it is off by default"
        );
    }

    #[test]
    fn the_ejection_time_doubles_up_to_a_limit() {
        let outlier_detector = OutlierDetector::default();
        for factor in [1, 2, 4, 8, 10, 10] {
            outlier_detector.ejected_until.store(0, Ordering::Relaxed);
            outlier_detector.failures.store(2, Ordering::Relaxed);
            let begun = now();
            assert!(outlier_detector.record_failure(&health()));
            let duration = outlier_detector.ejected_until.load(Ordering::Relaxed) - begun;
            assert!(
                (100 * factor..100 * factor + 50).contains(&duration),
                "{duration}"
            );
        }
    }

    #[test]
    fn slow_start_begins_low_and_ends() {
        let slow_start_state = SlowStart::default();
        assert_eq!(slow_start_state.share(), None);
        slow_start_state.begin(Duration::from_secs(3_600));
        assert!(slow_start_state.share().is_some_and(|share| share < 0.06));
        slow_start_state.begin(Duration::ZERO);
        assert_eq!(slow_start_state.share(), None);
    }
}
