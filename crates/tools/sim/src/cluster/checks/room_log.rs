//! Records of session placement for the checks.

use crate::runtime::SimInstant;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_consensus::runtime::traits::Instant;
use twinsite_rooms::{ClusterView, Quorum};

/// Event counters, by name.
type Counts = BTreeMap<&'static str, u64>;

/// Rule violations and event counters that the nodes report.
#[derive(Clone, Default)]
pub(crate) struct RoomLog(Arc<Mutex<(Vec<String>, Counts)>>);

impl RoomLog {
    pub(crate) fn lock(&self) -> MutexGuard<'_, (Vec<String>, Counts)> {
        self.0.lock()
    }

    /// Records that a room was placed without a known quorum.
    pub(crate) fn broken(&self, detail: String) {
        self.lock().0.push(detail);
    }

    pub(crate) fn count(&self, what: &'static str) {
        *self.lock().1.entry(what).or_default() += 1;
    }

    pub(crate) fn take(&self) -> (Vec<String>, Counts) {
        std::mem::take(&mut *self.lock())
    }
}

/// Tracks since when a node has known no quorum.
#[derive(Clone)]
pub(crate) struct QuorumLossTracker {
    pub(crate) since: Arc<Mutex<Option<SimInstant>>>,
    pub(crate) view: watch::Receiver<ClusterView>,
}

impl QuorumLossTracker {
    pub(crate) fn watch(view: watch::Receiver<ClusterView>) -> Self {
        let gone = Self {
            since: Arc::default(),
            view,
        };
        gone.see();
        gone
    }

    pub(crate) fn see(&self) {
        let mut since = self.since.lock();
        match self.view.borrow().quorum {
            Quorum::Known => *since = None,
            Quorum::Unknown => *since = Some(since.unwrap_or_else(SimInstant::now)),
        }
    }

    /// Returns the time at which the quorum was lost, once every earlier decision has finished.
    pub(crate) fn since(&self) -> Option<SimInstant> {
        // Read the view here, because its watcher task may run after a placement has already used
        // the new view.
        self.see();
        let since = *self.since.lock();
        since.filter(|since| SimInstant::now() - *since > DECIDED_TIMEOUT)
    }
}

/// Time after which a decision that began before the quorum was lost has finished.
pub(crate) const DECIDED_TIMEOUT: Duration = Duration::from_millis(100);
