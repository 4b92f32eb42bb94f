//! Compares this host's clock with those of the voters, which arrive with every ping.

use crate::tasks::shared::NodeShared;
use std::cmp::Reverse;
use std::time::Duration;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_consensus::grpc::CertificateClock;
use twinsite_model::WallTime;

/// Largest tolerated offset. No lease depends on the wall clock, so some seconds of drift do no
/// harm.
const OFFSET_MAX: Duration = Duration::from_secs(30);
/// Time after a step in which a voter's last reading may still be from before its own step. Such a
/// reading would make renewed certificates look too new, and no further reading could then arrive.
const STEP_SETTLE_TIME: Duration = Duration::from_secs(5);

/// Result of the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClockVerdict {
    /// No majority contradicts this clock, regardless of the silent voters' clocks.
    Right,
    /// A majority has reached this later time.
    Behind(WallTime),
    /// A majority has not passed this earlier time.
    Ahead(WallTime),
    /// The result depends on times that are missing or outdated. The last result stays valid.
    Unknown,
}

impl ClockVerdict {
    pub(super) fn problem(self) -> Option<String> {
        let side = match self {
            Self::Right | Self::Unknown => return None,
            Self::Behind(_) => "behind",
            Self::Ahead(_) => "ahead of",
        };
        Some(format!(
            "the clock is more than {} s {side} those of most voters: set it (`timedatectl \
             set-ntp true`)",
            OFFSET_MAX.as_secs()
        ))
    }
}

/// Notices a step of this host's clock between two checks.
#[derive(Debug, Default)]
pub(super) struct StepDetector {
    last: Option<WallTime>,
    stepped_at: Option<WallTime>,
}

impl StepDetector {
    /// Whether the clock has made a step within [`STEP_SETTLE_TIME`].
    fn has_stepped(&mut self, now: WallTime) -> bool {
        let last = self.last.replace(now);
        if let Some(last) = last
            && now.since(last).max(last.since(now)) > OFFSET_MAX
        {
            self.stepped_at = Some(now);
        }
        self.stepped_at
            .is_some_and(|at| now.since(at) < STEP_SETTLE_TIME)
    }
}

/// Compares the clocks, and keeps the time for certificates right.
pub(super) fn check(shared: &NodeShared, steps: &mut StepDetector) -> ClockVerdict {
    let now = TokioRuntime::wall_now();
    // The voters' times may be from before the step, and their clocks may have made the same step.
    if steps.has_stepped(now) {
        return ClockVerdict::Unknown;
    }

    let voters: Vec<_> = shared.node.raft.status().borrow().voters().collect();
    let clock = |voter| {
        if voter == shared.node.me {
            Some(now)
        } else {
            shared.node.peers.clock(voter)
        }
    };

    let verdict = compare(now, &voters.into_iter().map(clock).collect::<Vec<_>>());
    match verdict {
        ClockVerdict::Right => CertificateClock::set_majority_time(None),
        ClockVerdict::Behind(time) | ClockVerdict::Ahead(time) => {
            CertificateClock::set_majority_time(Some(Duration::from_millis(time.0)));
        }
        ClockVerdict::Unknown => {}
    }

    verdict
}

/// `voters` has the clock of every voter, or `None` if it does not respond.
fn compare(now: WallTime, voters: &[Option<WallTime>]) -> ClockVerdict {
    let majority = voters.len() / 2 + 1;
    let known = || voters.iter().flatten().copied();
    let mut later: Vec<_> = known()
        .filter(|time| time.since(now) > OFFSET_MAX)
        .collect();
    let mut earlier: Vec<_> = known()
        .filter(|time| now.since(*time) > OFFSET_MAX)
        .collect();

    // The furthest clocks come first, so that a minority cannot choose the time.
    later.sort_unstable_by_key(|time| Reverse(*time));
    earlier.sort_unstable();
    let silent = voters.len() - known().count();
    match (later.get(majority - 1), earlier.get(majority - 1)) {
        (Some(time), _) => ClockVerdict::Behind(*time),
        (_, Some(time)) => ClockVerdict::Ahead(*time),
        _ if later.len().max(earlier.len()) + silent >= majority => ClockVerdict::Unknown,
        _ => ClockVerdict::Right,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_checks_soon_after_a_step_are_skipped() {
        let mut steps = StepDetector::default();
        let seconds = [1_000, 1_001, 5_000, 5_004, 5_005, 100, 105];
        let skipped = seconds.map(|second| steps.has_stepped(WallTime(second * 1_000)));
        assert_eq!(skipped, [false, false, true, true, false, true, false]);
    }

    fn at(offset_seconds: i64) -> WallTime {
        WallTime(1_800_000_000_000_u64.saturating_add_signed(1_000 * offset_seconds))
    }

    /// Returns the verdict of a voter whose peers have these offsets.
    fn verdict(others: &[Option<i64>]) -> ClockVerdict {
        let voters: Vec<_> = others
            .iter()
            .chain(&[Some(0)])
            .map(|offset| offset.map(at))
            .collect();
        compare(at(0), &voters)
    }

    #[test]
    fn only_a_majority_makes_a_clock_wrong() {
        assert_eq!(verdict(&[]), ClockVerdict::Right);
        assert_eq!(
            verdict(&[Some(900)]),
            ClockVerdict::Right,
            "one against one"
        );
        assert_eq!(verdict(&[Some(900), Some(1)]), ClockVerdict::Right);
        assert_eq!(verdict(&[Some(900), Some(-900)]), ClockVerdict::Right);
        assert_eq!(verdict(&[Some(30), Some(30)]), ClockVerdict::Right);
        assert_eq!(verdict(&[Some(31), Some(31)]), ClockVerdict::Behind(at(31)));
        assert_eq!(
            verdict(&[Some(900), Some(900), Some(0), Some(0)]),
            ClockVerdict::Right
        );
    }

    #[test]
    fn one_voter_cannot_choose_the_time() {
        assert_eq!(
            verdict(&[Some(60), Some(9_000_000)]),
            ClockVerdict::Behind(at(60))
        );
        assert_eq!(
            verdict(&[Some(-9_000_000), Some(-60)]),
            ClockVerdict::Ahead(at(-60))
        );
    }

    #[test]
    fn silent_voters_matter_only_if_they_could_decide() {
        assert_eq!(verdict(&[Some(900), None]), ClockVerdict::Unknown);
        assert_eq!(verdict(&[None, None]), ClockVerdict::Unknown);
        assert_eq!(verdict(&[Some(0), None]), ClockVerdict::Right);
        assert_eq!(
            verdict(&[Some(900), Some(900), Some(900), None]),
            ClockVerdict::Behind(at(900))
        );
    }
}
