//! Decides when this node reads the routing of an address.
//!
//! One node reads for the whole cluster, and its view reaches the others through the leader. Every
//! other node waits a little longer than the one before it. So it reads only if all earlier ones
//! have stopped, and then becomes the reader.
//!
//! A *call* asks the provider to move the address. A *view* is the result of one read: `after` is
//! the last call that had ended before it, and `busy` means that a move was still running. A node's
//! *rank* is its place in the order of readers.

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
    /// The last ended call, and the time at which this node learnt of its end.
    pub(super) last_call: (ProviderCallId, BootTime),
    /// Time of the last attempt, and the number of consecutive failures.
    pub(super) attempt: Option<(BootTime, u32)>,
}

impl PollSchedule {
    /// Whether the cluster waits for a read.
    pub(super) fn is_awaited(&self, view: Option<&RoutingView>) -> bool {
        view.is_none_or(|view| view.busy || view.after < self.last_call.0)
    }

    /// Returns the time of the next read. The current reader has rank 0.
    pub(super) fn due(
        &self,
        view: Option<&RoutingView>,
        rank: u32,
        intervals: PollIntervals,
        now: BootTime,
    ) -> BootTime {
        let PollIntervals {
            idle,
            awaited,
            after_call,
            stagger,
        } = intervals;

        let is_awaited = self.is_awaited(view);
        if let Some((at, failures @ 1..)) = self.attempt {
            // A failing node retries regardless of the others, so that its error clears. The pause
            // doubles with each failure, up to a limit that is lower while the cluster waits.
            let back_off_max = if is_awaited {
                awaited.max(idle / 2)
            } else {
                idle
            };
            let back_off = awaited.saturating_mul(1 << (failures - 1).min(8));
            return at + back_off.min(back_off_max);
        }

        let (call, call_ended_at) = self.last_call;
        let mut rank_delay = stagger.saturating_mul(rank);

        // The reader is due at once without a view, soon after a call that its view predates, and
        // otherwise when its view is one interval old.
        let reader_due = match view {
            None => call_ended_at,
            Some(view) if view.after < call && rank == 0 => call_ended_at + after_call,
            Some(view) if view.after < call => call_ended_at + awaited,
            Some(view) => {
                let interval = if view.busy { awaited } else { idle };
                // The rank's delay counts from the time at which the reader was due. If that time
                // has passed, only the rest of the delay remains.
                let overdue = view.age.saturating_sub(interval);
                rank_delay = rank_delay.saturating_sub(overdue);
                now + interval.saturating_sub(view.age)
            }
        };

        let due = reader_due + rank_delay;

        // Two reads of this node are at least the interval `awaited` apart.
        self.attempt.map_or(due, |(at, _)| due.max(at + awaited))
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
        }
    }

    /// Returns the due time in seconds. Call 5 ended at second 990, and the time is 1,000.
    fn due(view: Option<RoutingView>, rank: u32, attempt: Option<(u64, u32)>) -> u64 {
        let attempt = attempt.map(|(at, failures)| (BootTime(seconds(at)), failures));
        let schedule = PollSchedule {
            last_call: (ProviderCallId(5), BootTime(seconds(990))),
            attempt,
        };
        schedule
            .due(view.as_ref(), rank, INTERVALS, BootTime(seconds(1_000)))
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
