//! The load that a drill applies, and the state that its clients share.

use std::net::SocketAddr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use twinsite_drill::measure::Recorder;

/// The state that all clients share.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(super) floating: SocketAddr,
    pub(super) recorder: Arc<Recorder>,
    pub(super) stop: CancellationToken,
    pub(super) tasks: TaskTracker,
}

impl Client {
    /// Runs a task until it ends or the load is stopped.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks
            .spawn(async move { stop.run_until_cancelled(task).await });
    }
}
