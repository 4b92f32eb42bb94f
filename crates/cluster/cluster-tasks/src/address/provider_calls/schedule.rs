//! Decides when this node reads the routing of an address.
//!
//! One node reads for the whole cluster, and its view reaches the others through the leader. Every
//! other node waits a little longer than the one before it. So it reads only if all earlier ones
//! have stopped, and then becomes the reader.
//!
//! A node's *rank* is its place in that order.

use std::time::Duration;
use twinsite_controller::RoutingView;
use twinsite_model::{BootTime, ProviderCallId};

/// Polling intervals of one address.
#[derive(Debug, Clone, Copy)]
pub(super) struct PollIntervals {
    /// Between reads while no change is expected.
    pub(super) idle: Duration,
    /// Between reads during a move.
    pub(super) awaited: Duration,
    /// Between this node's own call and its first read.
    pub(super) after_call: Duration,
    /// Additional wait for each rank. It covers a read and its way through the leader.
    pub(super) stagger: Duration,
}

/// This node's polling history for one address.
#[derive(Debug, Clone, Copy)]
pub(super) struct PollSchedule {
    /// The last call that has ended, whichever node made it.
    last_call: ProviderCallId,
    /// Time at which this node learnt of that end.
    call_ended_at: BootTime,
    /// The read from which this node's next one must keep its distance.
    last_read: Option<ReadAttempt>,
}

#[derive(Debug, Clone, Copy)]
struct ReadAttempt {
    at: BootTime,
    /// Number of reads in a row without a result. Zero means no back-off.
    failures: u32,
}

impl PollSchedule {
    /// Creates the schedule of a node that knows of no call and has not read yet.
    pub(super) const fn new(now: BootTime) -> Self {
        Self {
            last_call: ProviderCallId(0),
            call_ended_at: now,
            last_read: None,
        }
    }

    /// Times the next read from `now`, if the end of `call` is new. After its own call, a node
    /// reads the result regardless of its earlier reads.
    pub(super) fn record_ended_call(&mut self, call: ProviderCallId, is_own: bool, now: BootTime) {
        if self.last_call == call {
            return;
        }

        self.last_call = call;
        self.call_ended_at = now;
        if is_own {
            self.last_read = None;
        }
    }

    /// Records a read of this node. One without a result lengthens the back-off.
    pub(super) fn record_read(&mut self, at: BootTime, has_result: bool) {
        let earlier_failures = self.last_read.map_or(0, |read| read.failures);
        let failures = if has_result {
            0
        } else {
            earlier_failures.saturating_add(1)
        };
        self.last_read = Some(ReadAttempt { at, failures });
    }

    /// Forgets the failed reads. The minimum distance from the last read still applies.
    pub(super) fn end_back_off(&mut self) {
        if let Some(read) = &mut self.last_read {
            read.failures = 0;
        }
    }

    /// Whether the cluster waits for a read.
    pub(super) fn is_awaited(&self, view: Option<&RoutingView>) -> bool {
        view.is_none_or(|view| view.busy || view.after < self.last_call)
    }

    /// Returns the time of this node's next read: a retry after a failure, and otherwise its turn.
    pub(super) fn next_read_at(
        &self,
        view: Option<&RoutingView>,
        rank: u32,
        intervals: PollIntervals,
        now: BootTime,
    ) -> BootTime {
        let PollIntervals { idle, awaited, .. } = intervals;

        if let Some(read) = self.last_read
            && read.failures > 0
        {
            // A failing node retries regardless of the others, so that its error clears. The pause
            // doubles with each failure, up to a limit that is lower while the cluster waits.
            let back_off_max = if self.is_awaited(view) {
                awaited.max(idle / 2)
            } else {
                idle
            };
            let back_off = awaited.saturating_mul(1 << (read.failures - 1).min(8));
            return read.at + back_off.min(back_off_max);
        }

        // Two reads of this node are at least the interval `awaited` apart. A deferred read brings
        // no new view, and would otherwise be due again at once.
        let turn = self.turn_at(view, rank, intervals, now);
        self.last_read
            .map_or(turn, |read| turn.max(read.at + awaited))
    }

    /// Returns the time at which the current reader (rank 0) is due, plus the delay for `rank`.
    fn turn_at(
        &self,
        view: Option<&RoutingView>,
        rank: u32,
        intervals: PollIntervals,
        now: BootTime,
    ) -> BootTime {
        let rank_delay = intervals.stagger.saturating_mul(rank);

        // The route is unknown, so the reader is due at once.
        let Some(view) = view else {
            return self.call_ended_at + rank_delay;
        };

        // The view predates the last call. Rank 0 is then the node that made that call.
        if view.after < self.last_call {
            let pause = if rank == 0 {
                intervals.after_call
            } else {
                intervals.awaited
            };
            return self.call_ended_at + pause + rank_delay;
        }

        // The reader is due when the view is one interval old. If that time has passed, only the
        // rest of the rank's delay remains.
        let interval = if view.busy {
            intervals.awaited
        } else {
            intervals.idle
        };
        let overdue = view.age.saturating_sub(interval);
        now + interval.saturating_sub(view.age) + rank_delay.saturating_sub(overdue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::NodeId;

    const INTERVALS: PollIntervals = PollIntervals {
        idle: seconds(30),
        awaited: seconds(2),
        after_call: seconds(1),
        stagger: seconds(3),
    };

    const fn seconds(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    fn view(after: u64, busy: bool, age: u64) -> RoutingView {
        RoutingView {
            to: None,
            busy,
            after: ProviderCallId(after),
            by: NodeId(1),
            age: seconds(age),
            lifetime: seconds(60),
            ttl: Duration::ZERO,
        }
    }

    /// Returns the due time in seconds. Call 5 ended at second 990, and the time is 1,000.
    fn due(view: Option<RoutingView>, rank: u32, attempt: Option<(u64, u32)>) -> u64 {
        let last_read = attempt.map(|(at, failures)| ReadAttempt {
            at: BootTime(seconds(at)),
            failures,
        });
        let schedule = PollSchedule {
            last_call: ProviderCallId(5),
            call_ended_at: BootTime(seconds(990)),
            last_read,
        };
        schedule
            .next_read_at(view.as_ref(), rank, INTERVALS, BootTime(seconds(1_000)))
            .0
            .as_secs()
    }

    #[test]
    fn each_rank_reads_only_after_the_earlier_ones_have_stopped() {
        assert_eq!(
            [0, 1, 2].map(|rank| due(Some(view(5, false, 10)), rank, None)),
            [1_020, 1_023, 1_026]
        );
        assert_eq!(
            [0, 1, 2].map(|rank| due(Some(view(5, false, 34)), rank, None)),
            [1_000, 1_000, 1_002]
        );

        assert_eq!(
            [0, 1, 2].map(|rank| due(Some(view(5, true, 1)), rank, None)),
            [1_001, 1_004, 1_007]
        );
        assert_eq!(
            [0, 1, 2].map(|rank| due(Some(view(4, false, 500)), rank, None)),
            [991, 995, 998]
        );
        assert_eq!([0, 1, 2].map(|rank| due(None, rank, None)), [990, 993, 996]);
    }

    #[test]
    fn failures_back_off_and_deferred_reads_keep_their_interval() {
        assert_eq!(
            [1, 2, 3, 99].map(|failures| due(None, 0, Some((1_000, failures)))),
            [1_002, 1_004, 1_008, 1_015]
        );
        assert_eq!(due(Some(view(5, false, 0)), 3, Some((1_000, 99))), 1_030);
        assert_eq!(due(None, 0, Some((999, 0))), 1_001);
    }
}
