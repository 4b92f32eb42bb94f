//! Derives the condition of the local Redis server from a series of observations.
//!
//! A replica's last contact with its primary does not show the age of its data, because it may be
//! reading old bytes. So its progress is measured by offsets: this node records the primary's
//! offset with its own clock, and compares the replica's offset with those records. The result
//! survives the loss of the primary and the leader.
//!
//! A *history* is a Redis replication ID. A *persistent* server appends its writes to a file, from
//! which it would restart.

use super::control::RedisObservation;
use std::collections::VecDeque;
use std::time::Duration;
use twinsite_controller::report::{RedisCondition, RedisMemory, RedisProgress};
use twinsite_controller::{RedisRole, RedisServerView};
use twinsite_model::{BootTime, DisabledRule, PrimaryToken, RedisIncarnation};

/// A replica stops counting when it lacks a write of this age, and counts again below the second
/// age.
const LAG_MAX: Duration = Duration::from_secs(5);
const RECOVERED_LAG_MAX: Duration = Duration::from_secs(3);
/// Maximum age of the writes that are not on the disk. With `appendfsync everysec`, Redis postpones
/// a write for up to two seconds while the last sync is still running.
const UNSAVED_AGE_MAX: Duration = Duration::from_secs(2);
/// Memory counts as low from this percentage of `maxmemory`, and as sufficient again below the
/// second one.
const MEMORY_LOW_PERCENT: u64 = 90;
const MEMORY_SUFFICIENT_PERCENT: u64 = 85;
/// Time for which memory counts as exhausted after a rejected write. Keys expire, so some writes
/// succeed.
const EXHAUSTED_HOLD_TIME: Duration = Duration::from_secs(10);
/// Maximum number of recorded offsets of the primary.
const SAMPLES_MAX: usize = 600;

/// The replication offset that a primary had reached at a time.
#[derive(Debug, Clone, Copy)]
struct OffsetSample {
    at: BootTime,
    offset: u64,
}

/// The last moment at which the local server was a primary with a working disk.
#[derive(Debug, Clone, Copy)]
struct DiskCheckpoint {
    token: PrimaryToken,
    incarnation: RedisIncarnation,
    at: BootTime,
    had_keys: bool,
}

/// The observations that the condition of the local server depends on.
#[derive(Debug, Default)]
pub(super) struct ConditionTracker {
    /// The token and the replication ID to which `primary_offsets` belong.
    primary: Option<(PrimaryToken, u64)>,
    primary_offsets: VecDeque<OffsetSample>,
    /// The replication ID to which `own_offsets` belong.
    own_history: u64,
    own_offsets: VecDeque<OffsetSample>,
    replica_lags: bool,
    checkpoint: Option<DiskCheckpoint>,
    disk_failing_since: Option<BootTime>,
    memory_low: bool,
    exhausted_at: Option<BootTime>,
}

impl ConditionTracker {
    /// Records the offset of the primary on another host. `at` is a time before the request.
    pub(super) fn record_primary(
        &mut self,
        token: PrimaryToken,
        history: u64,
        at: BootTime,
        offset: u64,
    ) {
        if self.primary.replace((token, history)) != Some((token, history)) {
            self.primary_offsets.clear();
        }
        if self.primary_offsets.len() >= SAMPLES_MAX {
            // The first sample may be the last one that the replica has reached.
            self.primary_offsets.remove(1);
        }
        self.primary_offsets.push_back(OffsetSample { at, offset });
    }

    /// Records one inspection, and returns the server's status with its condition: disk failure,
    /// memory and progress. Progress bounds the age of the primary's writes that this server may
    /// lack. `at` is a time before the inspection. `token` is set if the cluster has appointed this
    /// incarnation as primary, whereas `part` is the role that the server itself reports.
    pub(super) fn observe(
        &mut self,
        at: BootTime,
        seen: &RedisObservation,
        token: Option<PrimaryToken>,
    ) -> RedisServerView {
        let mut server = seen.server;
        if let RedisRole::Primary { replicas } = &mut server.part {
            let replica_lags = self.replica_lags(at, seen);
            let replica_lags = DisabledRule::RedisLagIgnored.hook(replica_lags, false);

            // A replica that lags does not protect recent writes, so the primary reports none. From
            // this count, the leader decides whether writes require a replica.
            if replica_lags {
                *replicas = 0;
            }

            // If the primary restarts from its disk, `restored` derives the age of its data from
            // this checkpoint.
            let saves_to_disk = seen.persistent && !seen.disk_fails && !seen.file_damaged;
            if saves_to_disk && let Some(token) = token {
                let incarnation = server.incarnation;
                let had_keys = server.keys > 0;
                self.checkpoint = Some(DiskCheckpoint {
                    token,
                    incarnation,
                    at,
                    had_keys,
                });
            }
        }

        self.disk_failing_since = seen
            .disk_fails
            .then(|| self.disk_failing_since.unwrap_or(at));
        let disk_failing = self.disk_failing_since.map(|since| at.since(since));
        server.condition = RedisCondition {
            // A primary accepts writes during the repair, so that time must not cause a takeover.
            disk_failing: disk_failing.or(seen.file_damaged.then_some(Duration::ZERO)),
            memory: self.memory(at, seen),
            progress: self
                .replicated(at, seen)
                .or_else(|| self.restored(at, seen)),
        };
        server
    }

    /// Whether even the most advanced replica lacks a write that is several seconds old.
    fn replica_lags(&mut self, at: BootTime, seen: &RedisObservation) -> bool {
        let samples = &mut self.own_offsets;
        if std::mem::replace(&mut self.own_history, seen.history) != seen.history {
            samples.clear();
        }
        samples.push_back(OffsetSample {
            at,
            offset: seen.server.offset,
        });
        while samples
            .get(1)
            .is_some_and(|second| at.since(second.at) > LAG_MAX)
        {
            samples.pop_front();
        }

        let limit = if self.replica_lags {
            RECOVERED_LAG_MAX
        } else {
            LAG_MAX
        };
        let missing = samples
            .iter()
            .find(|sample| sample.offset > seen.acknowledged);
        self.replica_lags = missing.is_some_and(|sample| at.since(sample.at) > limit);
        self.replica_lags
    }

    /// Returns the progress of a replica. Offsets are comparable only within one replication
    /// history.
    fn replicated(&mut self, at: BootTime, seen: &RedisObservation) -> Option<RedisProgress> {
        let (token, _) = self
            .primary
            .filter(|(_, history)| *history == seen.history)?;
        let reached = self
            .primary_offsets
            .iter()
            .rposition(|sample| sample.offset <= seen.server.offset)?;
        self.primary_offsets.drain(..reached);
        Some(RedisProgress {
            token,
            behind: at.since(self.primary_offsets.front()?.at),
        })
    }

    /// Returns the progress of a primary that has restarted from its disk. An empty server has lost
    /// that disk.
    fn restored(&self, at: BootTime, seen: &RedisObservation) -> Option<RedisProgress> {
        let saved = self
            .checkpoint
            .filter(|saved| saved.incarnation != seen.server.incarnation)?;
        (seen.server.keys > 0 || !saved.had_keys).then(|| RedisProgress {
            token: saved.token,
            behind: at.since(saved.at) + UNSAVED_AGE_MAX,
        })
    }

    fn memory(&mut self, at: BootTime, seen: &RedisObservation) -> RedisMemory {
        let threshold = if self.memory_low {
            MEMORY_SUFFICIENT_PERCENT
        } else {
            MEMORY_LOW_PERCENT
        };
        self.memory_low = seen.memory_percent >= threshold;

        if seen.out_of_memory {
            self.exhausted_at = Some(at);
        }
        self.exhausted_at
            .take_if(|last| !self.memory_low || at.since(*last) > EXHAUSTED_HOLD_TIME);
        match (self.exhausted_at, self.memory_low) {
            (Some(_), _) => RedisMemory::Exhausted,
            (None, true) => RedisMemory::Low,
            (None, false) => RedisMemory::Sufficient,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HISTORY: u64 = 7;

    fn token() -> PrimaryToken {
        PrimaryToken::new(1, 1)
    }

    const fn second(seconds: u64) -> BootTime {
        BootTime(Duration::from_secs(seconds))
    }

    fn observation(part: RedisRole, offset: u64) -> RedisObservation {
        let server = RedisServerView {
            incarnation: RedisIncarnation(1),
            part,
            offset,
            keys: 1,
            age: Duration::ZERO,
            silence: Some(Duration::from_secs(1)),
            condition: RedisCondition::default(),
        };
        RedisObservation {
            history: HISTORY,
            persistent: true,
            ..RedisObservation::of(server)
        }
    }

    fn replica(offset: u64) -> RedisObservation {
        observation(RedisRole::Replica { linked: true }, offset)
    }

    fn primary(offset: u64, acknowledged: u64) -> RedisObservation {
        RedisObservation {
            acknowledged,
            ..observation(RedisRole::Primary { replicas: 1 }, offset)
        }
    }

    fn seconds_behind(
        tracker: &mut ConditionTracker,
        now: u64,
        seen: &RedisObservation,
    ) -> Option<u64> {
        Some(
            tracker
                .observe(second(now), seen, None)
                .condition
                .progress?
                .behind
                .as_secs(),
        )
    }

    #[test]
    fn a_replica_that_reads_old_bytes_is_as_old_as_its_offset() {
        let mut tracker = ConditionTracker::default();
        for now in 1..=2_000 {
            tracker.record_primary(token(), HISTORY, second(now), 100 * now);
            if now == 4 {
                assert_eq!(seconds_behind(&mut tracker, now, &replica(350)), Some(1));
            }
        }

        assert_eq!(tracker.primary_offsets.len(), SAMPLES_MAX);
        assert_eq!(
            seconds_behind(&mut tracker, 2_000, &replica(360)),
            Some(1_997)
        );
        assert_eq!(
            seconds_behind(&mut tracker, 2_000, &replica(197_450)),
            Some(26)
        );
    }

    #[test]
    fn progress_is_unknown_in_another_history_and_before_the_first_sample() {
        let mut tracker = ConditionTracker::default();
        assert_eq!(seconds_behind(&mut tracker, 1, &replica(500)), None);
        tracker.record_primary(token(), HISTORY, second(1), 100);
        assert_eq!(
            seconds_behind(
                &mut tracker,
                2,
                &RedisObservation {
                    history: 8,
                    ..replica(500)
                }
            ),
            None
        );
        assert_eq!(seconds_behind(&mut tracker, 2, &replica(99)), None);
    }

    #[test]
    fn a_restarted_primary_has_what_it_wrote_while_its_disk_worked() {
        let restarted = |keys| {
            let mut seen = replica(0);
            seen.server.incarnation = RedisIncarnation(2);
            seen.server.keys = keys;
            seen
        };
        let mut tracker = ConditionTracker::default();
        let volatile = RedisObservation {
            persistent: false,
            ..primary(0, 0)
        };
        tracker.observe(second(9), &volatile, Some(token()));
        assert_eq!(seconds_behind(&mut tracker, 9, &restarted(1)), None);

        tracker.observe(second(10), &primary(0, 0), Some(token()));
        tracker.observe(
            second(60),
            &RedisObservation {
                disk_fails: true,
                ..primary(0, 0)
            },
            Some(token()),
        );
        assert_eq!(seconds_behind(&mut tracker, 61, &restarted(1)), Some(53));
        assert_eq!(
            seconds_behind(&mut tracker, 61, &restarted(0)),
            None,
            "the disk was emptied"
        );
    }

    #[test]
    fn a_replica_that_is_far_behind_counts_again_after_catching_up() {
        let mut tracker = ConditionTracker::default();
        let mut counts = |now: u64, acknowledged: u64| {
            let seen = tracker.observe(second(now), &primary(100 * now, 100 * acknowledged), None);
            seen.part == RedisRole::Primary { replicas: 1 }
        };
        assert!((1..=7).all(|now| counts(now, 1)));
        assert!(!counts(8, 1));
        assert!(!counts(9, 4));
        assert!(counts(10, 6));
    }

    #[test]
    fn a_damaged_file_is_a_fault_that_never_lasts_until_a_takeover() {
        let mut tracker = ConditionTracker::default();
        let damaged = RedisObservation {
            file_damaged: true,
            ..primary(0, 0)
        };
        for now in [1, 60] {
            let seen = tracker.observe(second(now), &damaged, Some(token()));
            assert_eq!(seen.condition.disk_failing, Some(Duration::ZERO));
        }
    }

    #[test]
    fn the_memory_state_is_steady_near_its_limits() {
        use RedisMemory::{Exhausted, Low, Sufficient};

        let mut tracker = ConditionTracker::default();
        for (now, memory_percent, out_of_memory, expected) in [
            (1, 89, false, Sufficient),
            (2, 90, false, Low),
            (3, 86, false, Low),
            (4, 100, true, Exhausted),
            (5, 99, false, Exhausted),
            (15, 99, false, Low),
            (16, 100, true, Exhausted),
            (17, 84, false, Sufficient),
        ] {
            let seen = RedisObservation {
                memory_percent,
                out_of_memory,
                ..primary(0, 0)
            };
            assert_eq!(
                tracker.observe(second(now), &seen, None).condition.memory,
                expected,
                "second {now}"
            );
        }
    }
}
