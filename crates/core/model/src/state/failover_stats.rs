//! Failover statistics: the duration of each phase of past moves. Predictions use them if there are
//! enough samples, and the configured timings otherwise.
//!
//! Times come from the journal, and so from the leaders' wall clocks. They are accurate to a few
//! milliseconds under one leader. A leader change during a move adds the offset between the two
//! clocks.

use super::State;
use crate::operation::{Fence, Operation, Step};
use crate::time::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;
use strum::IntoStaticStr;

/// Minimum number of moves with one trigger before they are used for predictions.
pub const MOVES_MIN: usize = 3;

/// The trigger of a move: how the address left its owner. Moves with the same trigger take similar
/// times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum MoveTrigger {
    /// Planned, and the owner released the address.
    Planned,
    /// Unplanned: a process ended, and the owner or its guardian released the address.
    Released,
    /// The owner's host was silent, and its lease expired.
    Silent,
    /// A person attested that the owner's machine is off.
    Attested,
}

impl MoveTrigger {
    /// All triggers, in display order.
    pub const ALL: [Self; 4] = [Self::Planned, Self::Released, Self::Silent, Self::Attested];

    /// Returns the name used in output.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }

    /// Returns the trigger of a move; `None` if there was no previous owner, or the move was
    /// aborted.
    fn of(operation: &Operation) -> Option<Self> {
        operation.token?;
        match operation.fence? {
            Fence::NoOwner => None,
            Fence::Released if operation.is_planned() => Some(Self::Planned),
            Fence::Released => Some(Self::Released),
            Fence::LeaseEnded => Some(Self::Silent),
            Fence::Attested => Some(Self::Attested),
        }
    }
}

/// Percentiles of a set of durations. They use the nearest rank, so each is a measured value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DurationPercentiles {
    /// Number of samples; at least 1.
    pub count: usize,
    pub median: Duration,
    /// The 90th percentile.
    pub p90: Duration,
    /// The 99th percentile.
    pub p99: Duration,
    /// The maximum.
    pub max: Duration,
}

impl DurationPercentiles {
    /// Computes the percentiles; `None` for an empty list.
    pub fn of(mut durations: Vec<Duration>) -> Option<Self> {
        durations.sort_unstable();
        let at = |percent: usize| {
            let rank = (durations.len() * percent).div_ceil(100);
            durations.get(rank.saturating_sub(1)).copied()
        };
        Some(Self {
            count: durations.len(),
            median: at(50)?,
            p90: at(90)?,
            p99: at(99)?,
            max: at(100)?,
        })
    }
}

/// Statistics of the moves with one trigger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TriggerStats {
    /// The duration of each step that occurred in any of the moves, in step order.
    pub steps: Vec<(Step, DurationPercentiles)>,
    /// Time from the start of the fence until the target was observed to hold the address. It
    /// approximates the outage for new connections after the decision.
    pub handover: Option<DurationPercentiles>,
    /// The time in which clients were not served.
    pub outage: Option<DurationPercentiles>,
    /// Time from the assignment of the token until the target was observed to hold the address.
    pub arrival: Option<DurationPercentiles>,
    /// Time from the decision to the end of the move.
    pub whole: DurationPercentiles,
}

/// Failover statistics by move trigger.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FailoverStats {
    rows: BTreeMap<MoveTrigger, TriggerStats>,
}

impl FailoverStats {
    /// Computes the statistics of all moves that the state retains.
    pub fn of(state: &State) -> Self {
        let mut by_trigger: BTreeMap<MoveTrigger, Vec<&Operation>> = BTreeMap::new();
        // A fixed address returns to its own node, which is no move.
        let is_fixed = |ip| {
            state
                .spec
                .as_ref()
                .and_then(|spec| spec.floating_ip(ip))
                .is_some_and(crate::spec::FloatingIpSpec::is_fixed)
        };

        for operation in state
            .history
            .iter()
            .filter(|operation| !is_fixed(&operation.ip) && !state.is_move_of_spare(operation))
        {
            if let Some(trigger) = MoveTrigger::of(operation) {
                by_trigger.entry(trigger).or_default().push(operation);
            }
        }

        let rows = by_trigger
            .into_iter()
            .filter_map(|(trigger, moves)| Some((trigger, TriggerStats::of(state, &moves)?)));
        Self {
            rows: rows.collect(),
        }
    }

    /// Returns a row for each trigger with at least one move.
    pub fn rows(&self) -> impl Iterator<Item = (MoveTrigger, &TriggerStats)> {
        self.rows.iter().map(|(trigger, row)| (*trigger, row))
    }

    /// Returns the handover times of moves with this trigger, if there are enough samples.
    pub fn handover(&self, trigger: MoveTrigger) -> Option<DurationPercentiles> {
        self.rows
            .get(&trigger)?
            .handover
            .filter(|percentiles| percentiles.count >= MOVES_MIN)
    }

    /// Returns the time that targets took to hold the address, for any trigger, if there are enough
    /// samples.
    pub fn arrival(&self) -> Option<DurationPercentiles> {
        // Triggers differ in how an address leaves, not in how it arrives, so the largest sample is
        // the best estimate.
        let arrivals = self.rows.values().filter_map(|row| row.arrival);
        arrivals
            .max_by_key(|percentiles| percentiles.count)
            .filter(|percentiles| percentiles.count >= MOVES_MIN)
    }
}

impl TriggerStats {
    fn of(state: &State, moves: &[&Operation]) -> Option<Self> {
        let percentiles = |measure: &dyn Fn(&Operation) -> Option<Duration>| {
            DurationPercentiles::of(
                moves
                    .iter()
                    .filter_map(|operation| measure(operation))
                    .collect(),
            )
        };

        let steps = Step::ALL.into_iter().filter_map(|step| {
            Some((
                step,
                percentiles(&|operation| between(operation, step, step))?,
            ))
        });
        Some(Self {
            steps: steps.collect(),
            handover: percentiles(&|operation| between(operation, Step::Fence, Step::Observe)),
            outage: percentiles(&|operation| Some(state.outage_of(operation)?.length(state.wall))),
            arrival: percentiles(&|operation| between(operation, Step::Move, Step::Observe)),
            whole: percentiles(&whole)?,
        })
    }
}

/// Returns the time from the start of one step to the end of another.
fn between(operation: &Operation, from: Step, to: Step) -> Option<Duration> {
    let (finished, _) = operation.end_of(operation.step(to)?)?;
    Some(finished.since(operation.step(from)?.started))
}

fn whole(operation: &Operation) -> Option<Duration> {
    let (ended, _) = operation.ended?;
    let began: WallTime = operation.steps.first()?.started;
    Some(ended.since(began))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::{OperationKind, Outcome, Reason, StepRecord, StepResult};
    use crate::samples;

    /// A move whose steps end at these times.
    fn moved(kind: OperationKind, fence: Fence, ends: &[(Step, u64, u64)]) -> Operation {
        let mut operation = Operation::clone(&samples::rich_state().history[1]);
        operation.kind = kind;
        operation.reason = Reason::OwnerReleased;
        operation.fence = Some(fence);
        let record = |(step, started, finished): &(Step, u64, u64)| StepRecord {
            step: *step,
            started: WallTime(*started),
            finished: Some((WallTime(*finished), StepResult::Done)),
            detail: String::new(),
        };
        operation.steps = ends.iter().map(record).collect();
        operation.ended = ends
            .last()
            .map(|(_, _, end)| (WallTime(*end), Outcome::Verified));
        operation
    }

    fn crash(fence_ms: u64) -> Operation {
        let steps = [
            (Step::Decide, 1_000, 1_000),
            (Step::Fence, 1_002, 1_002 + fence_ms),
            (Step::Move, 1_002 + fence_ms, 1_003 + fence_ms),
            (Step::Observe, 1_003 + fence_ms, 1_010 + fence_ms),
            (Step::Verify, 1_010 + fence_ms, 1_030 + fence_ms),
        ];
        moved(OperationKind::Failover, Fence::Released, &steps)
    }

    fn stats_of(history: impl IntoIterator<Item = Operation>) -> FailoverStats {
        let mut state = samples::rich_state();
        state.history = history.into_iter().map(std::sync::Arc::new).collect();
        FailoverStats::of(&state)
    }

    #[test]
    fn phases_are_measured_from_the_journal() {
        let failover_stats = stats_of([crash(5), crash(1), crash(3)]);
        let rows: Vec<_> = failover_stats.rows().collect();
        let [(MoveTrigger::Released, row)] = rows[..] else {
            panic!("{rows:?}")
        };

        let ms = Duration::from_millis;
        let fence = row
            .steps
            .iter()
            .find(|(step, _)| *step == Step::Fence)
            .map(|(_, percentiles)| *percentiles);
        assert_eq!(
            fence,
            Some(DurationPercentiles {
                count: 3,
                median: ms(3),
                p90: ms(5),
                p99: ms(5),
                max: ms(5)
            })
        );

        assert_eq!(
            row.handover.map(|percentiles| percentiles.median),
            Some(ms(11)),
            "8 ms after the fence"
        );
        assert_eq!(row.whole.max, ms(35));
        assert_eq!(
            failover_stats
                .arrival()
                .map(|percentiles| percentiles.median),
            Some(ms(8))
        );
    }

    #[test]
    fn predictions_need_enough_moves_with_the_same_trigger() {
        let few = stats_of([crash(5), crash(1)]);
        assert_eq!(
            few.handover(MoveTrigger::Released),
            None,
            "two are not enough"
        );
        let enough = stats_of([crash(5), crash(1), crash(3)]);
        assert!(enough.handover(MoveTrigger::Released).is_some());
        assert_eq!(enough.handover(MoveTrigger::Planned), None);
    }

    #[test]
    fn aborted_moves_and_placements_are_excluded() {
        let mut aborted = crash(5);
        aborted.token = None;
        let placement = moved(
            OperationKind::Placement,
            Fence::NoOwner,
            &[(Step::Fence, 0, 1)],
        );
        assert_eq!(stats_of([aborted, placement]), FailoverStats::default());
    }

    #[test]
    fn percentiles_are_measured_values() {
        let percentiles =
            DurationPercentiles::of((1..=100).map(Duration::from_millis).collect()).unwrap();
        let ms = |percentiles: Duration| percentiles.as_millis();
        assert_eq!(
            (
                ms(percentiles.median),
                ms(percentiles.p90),
                ms(percentiles.p99),
                ms(percentiles.max)
            ),
            (50, 90, 99, 100)
        );
        assert_eq!(DurationPercentiles::of(Vec::new()), None);

        let one = DurationPercentiles::of(vec![Duration::from_millis(7)]).unwrap();
        assert_eq!(
            (one.median, one.max),
            (Duration::from_millis(7), Duration::from_millis(7))
        );
    }

    #[test]
    fn an_outage_includes_the_detection() {
        let silent = Operation {
            detection: Duration::from_millis(3_100),
            is_attempt: false,
            ..crash(5)
        };
        let stats = stats_of([silent]);
        let (_, row) = stats.rows().next().unwrap();
        let medians =
            [row.handover, row.outage].map(|percentiles| percentiles.unwrap().median.as_millis());
        assert_eq!(medians, [13, 3_113]);
    }

    #[test]
    fn a_graceful_stop_is_no_failover() {
        let stopped = Operation {
            reason: Reason::OwnerStopped,
            ..crash(5)
        };
        assert_eq!(stopped.kind.title(stopped.reason), "handover");
        assert_eq!(
            stats_of([stopped]).rows().next().unwrap().0,
            MoveTrigger::Planned
        );
    }
}
