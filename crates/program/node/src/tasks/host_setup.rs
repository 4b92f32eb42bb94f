//! Makes the host follow the agreed specification: its firewall, and the node's own ports.
//! Also watches the installed program.

pub(super) mod firewall;
pub(super) mod host_facts;
pub(super) mod installed;
pub(super) mod ports;

use super::shared::NodeShared;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_cluster_tasks::{NodeRuntime, record_task_progress};
use twinsite_consensus::TokioRuntime;
use twinsite_model::spec::NodeSpec;
use twinsite_model::{ClusterSpec, Revision};

/// Interval between two comparisons with the agreed state.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which the host is compared with an unchanged specification.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Tells a task when to compare the host with the specification.
struct SpecWatch {
    shared: Arc<NodeShared>,
    seen: Option<Revision>,
    interval: Duration,
}

impl SpecWatch {
    const fn new(shared: Arc<NodeShared>) -> Self {
        Self {
            shared,
            seen: None,
            interval: RECHECK_INTERVAL,
        }
    }

    fn with_interval(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Returns the specification and this node's entry after a change, or after the interval.
    async fn next(&mut self) -> (Arc<ClusterSpec>, NodeSpec) {
        let due = Instant::now() + self.interval;
        loop {
            TokioRuntime::next_round(POLL_INTERVAL).await;
            record_task_progress();

            // Before its first quorum, a starting node may have an older state than its files.
            let node = &self.shared.node;
            if node.quorum.age::<TokioRuntime>().is_none() {
                continue;
            }

            let state = node.raft.state();
            let is_new = self.seen != Some(state.spec_changed());
            if (is_new || Instant::now() >= due)
                && let Some(spec) = state.spec_as_written()
                && let Some(me) = spec.node(node.me)
            {
                self.seen = Some(state.spec_changed());
                return (Arc::clone(spec), me.clone());
            }
        }
    }
}
