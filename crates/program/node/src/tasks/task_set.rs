//! Spawns a node's tasks, so that each has a row in its table.

use futures_util::FutureExt;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::Supervisor;

/// The running tasks. Dropping the set aborts them.
pub(super) struct TaskSet {
    /// For tasks that the supervisor has wrapped already.
    pub(super) running: JoinSet<()>,
    supervisor: Supervisor,
    stop: CancellationToken,
}

impl TaskSet {
    pub(super) fn new(supervisor: Supervisor, stop: CancellationToken) -> Self {
        Self {
            running: JoinSet::new(),
            supervisor,
            stop,
        }
    }

    /// Runs a task until the node stops. The node exits if the task ends earlier.
    pub(super) fn vital(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = self
            .stop
            .clone()
            .run_until_cancelled_owned(task.boxed())
            .map(drop);
        self.running.spawn(self.supervisor.permanent(name, task));
    }

    /// Runs a task until the node stops. The node continues if the task ends earlier.
    pub(super) fn optional(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = self
            .stop
            .clone()
            .run_until_cancelled_owned(task.boxed())
            .map(drop);
        self.running.spawn(self.supervisor.optional(name, task));
    }
}
