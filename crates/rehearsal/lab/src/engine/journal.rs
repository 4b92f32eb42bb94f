//! Collects the cluster's events during a run.

use super::EngineError;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::task::JoinHandle;
use twinsite_drill::cluster_api::{ClusterApi, DrillEvent};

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
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.close();
    }
}
