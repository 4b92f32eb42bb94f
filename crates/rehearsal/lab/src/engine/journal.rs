//! Collects the cluster's events during a run.

use super::EngineError;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::task::JoinHandle;
use twinsite_drill::cluster_api::{ClusterApi, ClusterApiError, ClusterStatus, DrillEvent};

/// The changes of the cluster since the run began.
#[derive(Debug)]
pub(super) struct Journal {
    pub(super) items: Arc<Mutex<Vec<DrillEvent>>>,
    pub(super) task: JoinHandle<()>,
}

impl Journal {
    pub(super) async fn start(api: &dyn ClusterApi) -> Result<Self, EngineError> {
        let mut changes = api.watch().await?;
        let items = Arc::new(Mutex::new(Vec::new()));
        let into = Arc::clone(&items);
        let task = tokio::spawn(async move {
            while let Some(item) = changes.recv().await {
                into.lock().push(item);
            }
        });
        Ok(Self { items, task })
    }

    /// Stops collecting events.
    pub(super) fn close(&self) {
        self.task.abort();
    }

    pub(super) fn items(&self) -> Vec<DrillEvent> {
        self.items.lock().clone()
    }

    /// Returns the changes of a run that began with the status `before`, at least up to `after`.
    /// The watched node may be cut off, and the watch notices that only after some seconds.
    /// Fails if the missed changes cannot be read, such as from a node that has restarted.
    pub(super) async fn items_until(
        &self,
        api: &dyn ClusterApi,
        before: &ClusterStatus,
        after: &ClusterStatus,
    ) -> Result<Vec<DrillEvent>, ClusterApiError> {
        let mut items = self.items();
        let received = items.last().map_or(before.revision, |item| item.revision);

        // The revisions of two generations are not comparable.
        let is_behind = after.generation == before.generation && received < after.revision;
        if is_behind {
            items.extend(api.events_between(received, after.revision).await?);
        }
        Ok(items)
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.close();
    }
}
