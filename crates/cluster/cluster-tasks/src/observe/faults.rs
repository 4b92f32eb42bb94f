//! The lesser faults that this node's tasks have found. The reporter sends them to the leader,
//! which raises the alarms.

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use twinsite_controller::{FaultKind, NodeFaults};

/// This node's current faults. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Faults(Arc<Mutex<NodeFaults>>);

impl Faults {
    /// Sets or clears a fault, and logs a change. `why` has the cause and the remedy, and stays the
    /// same while the fault lasts.
    pub fn set(&self, kind: FaultKind, why: Option<String>) {
        let mut faults = self.lock();
        match why {
            Some(why) if faults.get(&kind) != Some(&why) => {
                tracing::warn!(kind = kind.as_str(), %why, "fault found");
                faults.insert(kind, why);
            }
            None if faults.remove(&kind).is_some() => {
                tracing::info!(kind = kind.as_str(), "fault ended");
            }
            Some(_) | None => {}
        }
    }

    /// Returns all current faults.
    pub fn all(&self) -> NodeFaults {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, NodeFaults> {
        self.0.lock()
    }
}
