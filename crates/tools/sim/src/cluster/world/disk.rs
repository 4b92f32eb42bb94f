//! A simulated disk. A crash keeps synced data and a random prefix of the rest.

use crate::runtime::{Executor, ProcessId, SimRuntime, spawn};
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;
use twinsite_consensus::{
    AsyncRuntime, Disk, DiskContents, DiskError, DiskWrite, MemoryDisk, WriteCallback,
    WritePriority, without_history,
};

/// Maximum time that a non-urgent batch stays unsynced.
const EVENTUALLY: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskBehaviour {
    pub(crate) sync_min: Duration,
    pub(crate) sync_max: Duration,
    pub(crate) is_full: bool,
    /// Seeded bug: acknowledges writes before they are synced.
    pub(crate) lies: bool,
    /// Seeded bug: does not persist votes.
    pub(crate) loses_votes: bool,
    /// Seeded bug: truncates the log at the damage and uses the rest.
    pub(crate) guesses: bool,
}

struct Batch {
    writes: Vec<DiskWrite>,
    urgency: WritePriority,
    done: Option<WriteCallback>,
}

struct State {
    synced: MemoryDisk,
    waiting: Vec<Batch>,
    health: DiskBehaviour,
    syncing: bool,
    /// Incarnation of the process that uses the disk. Pending work of earlier incarnations is
    /// ignored.
    incarnation: u64,
    random: fastrand::Rng,
    closed: Option<DiskError>,
    /// A stored bit has flipped.
    is_damaged: bool,
}

/// A machine's disk, which persists across restarts of its node.
#[derive(Clone)]
pub(crate) struct SimDisk(Arc<Mutex<State>>);

impl SimDisk {
    pub(crate) fn new(number: u64, health: DiskBehaviour) -> Self {
        let synced = MemoryDisk::new(number);
        let random = Executor::random();
        let state = State {
            synced,
            waiting: Vec::new(),
            health,
            syncing: false,
            incarnation: 0,
            random,
            closed: None,
            is_damaged: false,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(crate) fn set_health(&self, change: impl FnOnce(&mut DiskBehaviour)) {
        change(&mut self.state().health);
    }

    /// Flips a stored bit. The tests of the real storage show that every flipped bit is detected.
    pub(crate) fn damage(&self) {
        let mut state = self.state();
        let Ok(contents) = state.synced.load() else {
            return;
        };
        match contents.log.get(contents.log.len() / 2) {
            Some((index, _)) if state.health.guesses => {
                state.keep(vec![DiskWrite::TruncateFrom(*index)]);
            }
            _ => state.is_damaged = true,
        }
    }

    /// Turns the data into that of a program that records no founding.
    pub(crate) fn remove_history(&self) {
        let state = self.state();
        let peers = state.synced.load().ok().and_then(|contents| contents.peers);
        state.keep(
            peers
                .iter()
                .map(|peers| DiskWrite::Peers(without_history(peers)))
                .collect(),
        );
    }

    /// Whether an entry or a snapshot is synced.
    pub(crate) fn has_log(&self) -> bool {
        self.state()
            .synced
            .load()
            .is_ok_and(|contents| !contents.log.is_empty() || contents.snapshot.is_some())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.state().health.is_full
    }

    /// Whether a stored bit has flipped.
    pub(crate) fn is_damaged(&self) -> bool {
        self.state().is_damaged
    }

    /// Simulates a crash of the node. Keeps synced data and a random prefix of whole unsynced
    /// batches. Returns the number of batches lost.
    pub(crate) fn crash(&self) -> usize {
        let mut state = self.state();
        let waiting = std::mem::take(&mut state.waiting);
        let kept = state.random.usize(..=waiting.len());
        let lost = waiting.len() - kept;
        for batch in waiting.into_iter().take(kept) {
            state.keep(batch.writes);
        }
        state.incarnation += 1;
        state.syncing = false;
        state.closed = None;
        lost
    }

    /// Syncs the batches that are waiting now. Later batches go into the next sync.
    fn begin_sync(&self, state: &mut State) {
        if state.syncing || state.waiting.is_empty() {
            return;
        }

        state.syncing = true;
        let incarnation = state.incarnation;
        let count = state.waiting.len();
        let DiskBehaviour {
            sync_min, sync_max, ..
        } = state.health;
        let span = u64::try_from(sync_max.saturating_sub(sync_min).as_nanos()).unwrap_or(u64::MAX);
        let takes = sync_min + Duration::from_nanos(state.random.u64(..=span));
        let disk = self.clone();
        drop(spawn(ProcessId::WORLD, async move {
            SimRuntime::sleep(takes).await;
            disk.end_sync(incarnation, count);
        }));
    }

    fn end_sync(&self, incarnation: u64, count: usize) {
        let mut state = self.state();
        if state.incarnation != incarnation {
            return;
        }

        state.syncing = false;
        if state.health.is_full {
            state.closed = Some(DiskError::Full {
                path: "simulated".to_owned(),
            });
        }

        let failure = state.closed.clone();
        // After a failed batch, later batches must fail too, or the log would have a gap.
        let over = if failure.is_some() {
            state.waiting.len()
        } else {
            count
        };
        let batches: Vec<_> = state.waiting.drain(..over).collect();
        let mut done = Vec::new();
        for batch in batches {
            if failure.is_none() {
                state.keep(batch.writes);
            }
            done.extend(batch.done);
        }

        if state
            .waiting
            .iter()
            .any(|batch| batch.urgency == WritePriority::Now)
        {
            self.begin_sync(&mut state);
        }

        drop(state);
        for done in done {
            done(failure.clone().map_or(Ok(()), Err));
        }
    }
}

impl State {
    fn keep(&self, mut writes: Vec<DiskWrite>) {
        if self.health.loses_votes {
            writes.retain(|write| !matches!(write, DiskWrite::Vote(_)));
        }
        self.synced
            .submit(writes, WritePriority::Now, Box::new(drop));
    }
}

impl Disk for SimDisk {
    fn load(&self) -> Result<DiskContents, DiskError> {
        let state = self.state();
        if state.is_damaged {
            return Err(DiskError::Damaged {
                path: "simulated".to_owned(),
                what: "an entry".to_owned(),
            });
        }
        state.synced.load()
    }

    fn submit(&self, writes: Vec<DiskWrite>, urgency: WritePriority, done: WriteCallback) {
        let mut state = self.state();
        if let Some(error) = state.closed.clone() {
            drop(state);
            return done(Err(error));
        }

        let lies = state.health.lies && urgency == WritePriority::Now;
        let (early, late) = if lies {
            (Some(done), None)
        } else {
            (None, Some(done))
        };
        state.waiting.push(Batch {
            writes,
            urgency,
            done: late,
        });

        match urgency {
            WritePriority::Now => self.begin_sync(&mut state),
            WritePriority::Eventually => {
                let disk = self.clone();
                let incarnation = state.incarnation;
                drop(spawn(ProcessId::WORLD, async move {
                    SimRuntime::sleep(EVENTUALLY).await;
                    let mut state = disk.state();
                    if state.incarnation == incarnation {
                        disk.begin_sync(&mut state);
                    }
                }));
            }
        }

        drop(state);
        if let Some(early) = early {
            early(Ok(()));
        }
    }

    fn close(&self) {}
}
