//! Collects the cluster's events during a run.

use super::{ClusterApi, DrillEvent, EngineError};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::task::JoinHandle;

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
                into.lock().unwrap_or_else(PoisonError::into_inner).push(item);
            }
        });
        Ok(Self { items, task })
    }

    /// Stops collecting events.
    pub(super) fn close(&self) {
        self.task.abort();
    }

    pub(super) fn items(&self) -> Vec<DrillEvent> {
        self.items.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.close();
    }
}
