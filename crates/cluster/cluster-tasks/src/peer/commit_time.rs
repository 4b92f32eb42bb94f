//! Measures the commits of this voter's log. An idle voter makes none, so it commits empty batches.

use super::margins::Margins;
use crate::observe::faults::Faults;
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use std::time::Duration;
use twinsite_consensus::Consensus;
use twinsite_controller::FaultKind;

/// Pause between two commits, while their time stays the same.
const INTERVAL: Duration = Duration::from_secs(5);
/// Number of commits whose median counts. Up to two stalls then change nothing.
const SAMPLES: usize = 5;
/// Difference from the median that is always jitter.
const JITTER: Duration = Duration::from_millis(25);

/// Keeps the time of a commit in `margins` current. Never returns.
pub(crate) async fn measure_commits<M: NodeRuntime>(
    raft: Consensus<M>,
    margins: Margins,
    faults: Faults,
) {
    let mut samples = CommitTimes::default();
    let mut pause = INTERVAL;
    loop {
        M::sleep(pause).await;
        record_task_progress();
        pause = INTERVAL;

        // A failed commit stops the node, so a measurement must not risk one.
        let is_voter = raft.status().borrow().voters().any(|it| it == raft.node());
        if !is_voter || faults.has(FaultKind::Disk) {
            continue;
        }

        let began = M::boot_now();
        if raft.commit_empty_batch().await.is_err() {
            continue;
        }
        let took = M::boot_now().since(began);
        let median = samples.record(took);
        margins.set_write_time(raft.node(), median);

        // The next commits soon confirm or refute a change.
        if took.abs_diff(median) > JITTER.max(median / 2) {
            pause = JITTER;
        }
    }
}

/// The times of the last commits, the newest first.
#[derive(Debug, Default)]
struct CommitTimes([Duration; SAMPLES]);

impl CommitTimes {
    /// Adds a time, and returns the median.
    fn record(&mut self, took: Duration) -> Duration {
        self.0.rotate_right(1);
        self.0[0] = took;

        let mut sorted = self.0;
        sorted.sort_unstable();
        sorted[SAMPLES / 2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_slow_commits_count_and_a_stall_does_not() {
        let mut samples = CommitTimes::default();
        let medians = [2, 2, 2, 1_000, 2, 2, 2, 2, 500, 500, 500]
            .map(|ms| samples.record(Duration::from_millis(ms)).as_millis());
        assert_eq!(medians, [0, 0, 2, 2, 2, 2, 2, 2, 2, 2, 500]);
    }
}
