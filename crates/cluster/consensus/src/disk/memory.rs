//! An in-memory disk, for tests and as the reference model for simulated disks.

use super::{Disk, DiskContents, DiskError, DiskWrite, WriteCallback, WritePriority};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use twinsite_model::Generation;

/// A disk in memory. Clones share the content, so a node can be "restarted" on it.
#[derive(Debug, Clone)]
pub struct MemoryDisk(Arc<Mutex<MemoryContents>>);

#[derive(Debug)]
struct MemoryContents {
    log: BTreeMap<u64, Vec<u8>>,
    rest: DiskContents,
    failure: Option<DiskError>,
}

impl MemoryDisk {
    /// Creates an empty disk with the given disk ID (see [`super::DiskIdentity::new_disk`]).
    pub fn new(disk: u64) -> Self {
        let rest = DiskContents {
            disk,
            generation: Generation(1),
            ..DiskContents::default()
        };
        Self(Arc::new(Mutex::new(MemoryContents {
            log: BTreeMap::new(),
            rest,
            failure: None,
        })))
    }

    /// Makes every later write fail, like a broken or full disk. `None` clears the fault.
    pub fn fail(&self, failure: Option<DiskError>) {
        self.stored(|stored| stored.failure = failure);
    }

    fn stored<R>(&self, work: impl FnOnce(&mut MemoryContents) -> R) -> R {
        // A panic while holding the lock leaves whole batches only: `apply` does not panic.
        work(&mut self.0.lock())
    }
}

impl MemoryContents {
    fn apply(&mut self, write: DiskWrite) {
        match write {
            DiskWrite::Entry { index, bytes } => {
                self.log.insert(index, bytes);
            }
            DiskWrite::TruncateFrom(index) => {
                self.log.split_off(&index);
            }
            DiskWrite::PurgeThrough(index) => {
                self.log = self.log.split_off(&index.saturating_add(1));
            }
            DiskWrite::Vote(bytes) => self.rest.vote = Some(bytes),
            DiskWrite::Committed(bytes) => self.rest.committed = Some(bytes),
            DiskWrite::Purged(bytes) => self.rest.purged = Some(bytes),
            DiskWrite::Generation(generation) => self.rest.generation = generation,
            DiskWrite::SupersededBy(generation) => self.rest.superseded_by = Some(generation),
            DiskWrite::Peers(bytes) => self.rest.peers = Some(bytes),
            DiskWrite::Snapshot { header, content } => self.rest.snapshot = Some((header, content)),
        }
    }
}

impl Disk for MemoryDisk {
    fn load(&self) -> Result<DiskContents, DiskError> {
        Ok(self.stored(|stored| DiskContents {
            log: stored
                .log
                .iter()
                .map(|(index, bytes)| (*index, bytes.clone()))
                .collect(),
            ..stored.rest.clone()
        }))
    }

    fn submit(&self, batch: Vec<DiskWrite>, _: WritePriority, done: WriteCallback) {
        let result = self.stored(|stored| {
            if let Some(failure) = &stored.failure {
                return Err(failure.clone());
            }
            for write in batch {
                stored.apply(write);
            }
            Ok(())
        });
        done(result);
    }

    fn close(&self) {}
}
