//! The table of a node's tasks: name, whether each is vital, and its last success.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use twinsite_model::BootTime;

/// One row of the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStatus {
    pub name: String,
    /// Whether the node exits if the task fails.
    pub is_vital: bool,
    /// Time since the task last completed a pass; `None` if it has completed none.
    pub since_success: Option<Duration>,
    /// How the task has failed; `None` while it runs.
    pub failure: Option<String>,
}

tokio::task_local! {
    static CURRENT: Arc<Row>;
}

/// Records that the calling task has completed a pass. It does nothing outside the table's tasks.
pub fn record_task_progress() {
    let _unlisted = CURRENT.try_with(|row| {
        row.succeeded_at
            .store(nanos((row.clock)()), Ordering::Relaxed);
    });
}

fn nanos(time: BootTime) -> u64 {
    u64::try_from(time.0.as_nanos()).unwrap_or(u64::MAX).max(1)
}

struct Row {
    name: String,
    is_vital: bool,
    clock: fn() -> BootTime,
    /// In nanoseconds of the boot clock; 0 for never. The tasks of a lease must not wait for a lock
    /// here.
    succeeded_at: AtomicU64,
    failure: Mutex<Option<String>>,
}

/// Clones share the table.
#[derive(Clone)]
pub(super) struct TaskTable {
    clock: fn() -> BootTime,
    rows: Arc<Mutex<BTreeMap<u64, Arc<Row>>>>,
}

/// A task's place in the table. Dropping it removes the row, unless the task has failed.
pub(super) struct Entry {
    table: TaskTable,
    id: u64,
    row: Arc<Row>,
}

impl TaskTable {
    pub(super) fn new(clock: fn() -> BootTime) -> Self {
        Self {
            clock,
            rows: Arc::default(),
        }
    }

    pub(super) fn add(&self, name: String, is_vital: bool) -> Entry {
        let row = Arc::new(Row {
            name,
            is_vital,
            clock: self.clock,
            succeeded_at: AtomicU64::new(0),
            failure: Mutex::default(),
        });

        let mut rows = self.rows.lock();
        let id = rows.last_key_value().map_or(0, |(id, _)| id + 1);
        rows.insert(id, Arc::clone(&row));
        Entry {
            table: self.clone(),
            id,
            row,
        }
    }

    /// Returns the rows, ordered by name.
    pub(super) fn statuses(&self) -> Vec<TaskStatus> {
        let rows = self.rows.lock().clone();
        let now = nanos((self.clock)());
        let status = |row: &Arc<Row>| {
            let succeeded_at = row.succeeded_at.load(Ordering::Relaxed);
            TaskStatus {
                name: row.name.clone(),
                is_vital: row.is_vital,
                since_success: (succeeded_at > 0)
                    .then(|| Duration::from_nanos(now.saturating_sub(succeeded_at))),
                failure: row.failure.lock().clone(),
            }
        };
        let mut statuses: Vec<_> = rows.values().map(status).collect();
        statuses.sort_by(|one, other| one.name.cmp(&other.name));
        statuses
    }
}

impl Entry {
    pub(super) fn name(&self) -> &str {
        &self.row.name
    }

    /// Runs the task, so that [`record_task_progress`] finds its row.
    pub(super) fn run<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(Arc::clone(&self.row), task)
    }

    pub(super) fn fail(&self, how: &str) {
        *self.row.failure.lock() = Some(how.to_owned());
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.row.failure.lock().is_none() {
            self.table.rows.lock().remove(&self.id);
        }
    }
}
