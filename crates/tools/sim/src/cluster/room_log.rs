//! Records of session placement for the checks.

use crate::runtime::SimInstant;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use twinsite_consensus::runtime::traits::Instant;
use twinsite_sessions::{ClusterView, Quorum};

/// How often things came up.
type Counts = BTreeMap<&'static str, u64>;

/// What a node must not do and did, and how often it did what.
#[derive(Clone, Default)]
pub(super) struct Told(Arc<Mutex<(Vec<String>, Counts)>>);

impl Told {
    pub(super) fn lock(&self) -> MutexGuard<'_, (Vec<String>, Counts)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A room got a place where nobody knew of a quorum.
    pub(super) fn broken(&self, detail: String) {
        self.lock().0.push(detail);
    }

    pub(super) fn count(&self, what: &'static str) {
        *self.lock().1.entry(what).or_default() += 1;
    }

    pub(super) fn take(&self) -> (Vec<String>, Counts) {
        std::mem::take(&mut *self.lock())
    }
}

/// Since when a node knows of no quorum.
#[derive(Clone)]
pub(super) struct QuorumGone {
    pub(super) since: Arc<Mutex<Option<SimInstant>>>,
    pub(super) view: watch::Receiver<ClusterView>,
}

impl QuorumGone {
    pub(super) fn watch(view: watch::Receiver<ClusterView>) -> Self {
        let gone = Self { since: Arc::default(), view };
        gone.see();
        gone
    }

    pub(super) fn see(&self) {
        let mut since = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        match self.view.borrow().quorum {
            Quorum::Known => *since = None,
            Quorum::Unknown => *since = Some(since.unwrap_or_else(SimInstant::now)),
        }
    }

    /// Since when, if every decision that began before is over.
    pub(super) fn since(&self) -> Option<SimInstant> {
        // Whoever is told of the view may be told after somebody has gone by it.
        self.see();
        let since = *self.since.lock().unwrap_or_else(PoisonError::into_inner);
        since.filter(|since| SimInstant::now() - *since > DECIDED_WITHIN)
    }
}

/// A decision that began before the quorum went is over after so long.
pub(super) const DECIDED_WITHIN: Duration = Duration::from_millis(100);
