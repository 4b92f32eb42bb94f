//! The Raft log: read from memory and persisted on disk. Snapshots keep it short.

use crate::changes::StateBroadcast;
use crate::disk::{self, Disk, DiskContents, DiskError, DiskWrite, WritePriority};
use crate::error::RaftStopReason;
use crate::pb;
use crate::raft_types::{Entry, LogId, Types, Vote};
use crate::wire::{self, WireError};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{AsyncRuntime, OptionalSend};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

/// Maximum bytes of entries per read for a peer. The rest goes into another message.
const READ_BYTES: usize = 1 << 20;

/// The log of one node. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: Arc<Mutex<Log>>,
    disk: Arc<dyn Disk>,
    published: Arc<StateBroadcast>,
    /// Number of the openraft instance that uses this handle.
    instance: u64,
}

#[derive(Default)]
struct Log {
    /// Number of the only openraft instance that may read.
    instance: u64,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, Entry>,
    /// Size of all entries.
    bytes: usize,
}

impl LogStore {
    /// Loads the log from the contents of a disk.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        published: Arc<StateBroadcast>,
        contents: &DiskContents,
    ) -> Result<Self, DiskError> {
        let log = Log::read(contents).map_err(|error| DiskError::Damaged {
            path: "of this node".to_owned(),
            what: format!("the log: {error}"),
        })?;
        Ok(Self {
            log: Arc::new(Mutex::new(log)),
            disk,
            published,
            instance: 0,
        })
    }

    /// Returns a handle for a new openraft instance. Replication tasks of an earlier one may still
    /// run, and must not send the entries of a later leader under their vote.
    pub(crate) fn hand_over(&self) -> Self {
        let mut log = self.log();
        log.instance += 1;
        Self {
            instance: log.instance,
            ..self.clone()
        }
    }

    fn readable_log(&self) -> io::Result<MutexGuard<'_, Log>> {
        let log = Some(self.log()).filter(|log| log.instance == self.instance);
        log.ok_or_else(|| io::Error::other("another instance has the log"))
    }

    /// Returns the size of all entries, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.log().bytes
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        // No code in this module panics while holding the lock.
        self.log.lock()
    }

    async fn write(&self, batch: Vec<DiskWrite>) -> io::Result<()> {
        disk::write(&*self.disk, batch)
            .await
            .map_err(|error| stop(&self.published, error))
    }
}

fn stop(published: &StateBroadcast, error: DiskError) -> io::Error {
    published.stop(RaftStopReason::Disk(error.clone()));
    io::Error::other(error)
}

impl Log {
    fn read(contents: &DiskContents) -> Result<Self, WireError> {
        let place = |bytes: &Option<Vec<u8>>| -> Result<Option<LogId>, WireError> {
            let id = bytes
                .as_deref()
                .map(wire::decode::<pb::LogId>)
                .transpose()?;
            Ok(id.map(wire::to_log_id))
        };
        let mut log = Self {
            committed: place(&contents.committed)?,
            purged: place(&contents.purged)?,
            ..Self::default()
        };
        if let Some(bytes) = &contents.vote {
            log.vote = Some(wire::to_vote(Some(wire::decode(bytes)?))?);
        }

        for (index, bytes) in &contents.log {
            let entry = wire::to_entry(wire::decode(bytes)?)?;
            if entry.log_id.index != *index {
                return Err(WireError::Malformed);
            }
            log.insert(entry);
        }

        Ok(log)
    }

    fn insert(&mut self, entry: Entry) {
        self.bytes += wire::entry_size(&entry);
        self.bytes -= self
            .entries
            .insert(entry.log_id.index, entry)
            .as_ref()
            .map_or(0, wire::entry_size);
    }

    fn remove(&mut self, indices: impl RangeBounds<u64>) {
        let removed = self.entries.extract_if(indices, |_, _| true);
        self.bytes -= removed
            .map(|(_, entry)| wire::entry_size(&entry))
            .sum::<usize>();
    }

    fn last(&self) -> Option<LogId> {
        self.entries
            .last_key_value()
            .map(|(_, entry)| entry.log_id)
            .or(self.purged)
    }
}

impl<RT: AsyncRuntime> RaftLogReader<Types<RT>> for LogStore {
    async fn try_get_log_entries<Range: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: Range,
    ) -> io::Result<Vec<Entry>> {
        Ok(self
            .readable_log()?
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let log = self.readable_log()?;
        let mut bytes = 0;
        let batch = log.entries.range(start..end).take_while(|(_, entry)| {
            let is_first = bytes == 0;
            bytes += wire::entry_size(entry);
            is_first || bytes <= READ_BYTES
        });
        Ok(batch.map(|(_, entry)| entry.clone()).collect())
    }
}

impl<RT: AsyncRuntime> RaftLogStorage<Types<RT>> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types<RT>>> {
        let log = self.log();
        Ok(LogState {
            last_purged_log_id: log.purged,
            last_log_id: log.last(),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.log().vote = Some(*vote);
        self.write(vec![DiskWrite::Vote(wire::encode(&wire::from_vote(vote)))])
            .await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.log().committed = committed;
        if let Some(committed) = committed {
            let published = Arc::clone(&self.published);
            // Do not wait for this write. If it is lost, some entries are just applied slightly
            // later after a restart.
            self.disk.submit(
                vec![DiskWrite::Committed(wire::encode(&wire::from_log_id(
                    &committed,
                )))],
                WritePriority::Eventually,
                Box::new(move |result| {
                    if let Err(error) = result {
                        stop(&published, error);
                    }
                }),
            );
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log().committed)
    }

    async fn append<Entries>(
        &mut self,
        entries: Entries,
        flushed: IOFlushed<Types<RT>>,
    ) -> io::Result<()>
    where
        Entries: IntoIterator<Item = Entry> + OptionalSend,
        Entries::IntoIter: OptionalSend,
    {
        let mut batch = Vec::new();
        {
            let mut log = self.log();
            for entry in entries {
                let index = entry.log_id.index;
                batch.push(DiskWrite::Entry {
                    index,
                    bytes: wire::encode(&wire::from_entry(&entry)),
                });
                log.insert(entry);
            }
        }

        let published = Arc::clone(&self.published);
        let done = move |result: Result<(), DiskError>| {
            flushed.io_completed(result.map_err(|error| stop(&published, error)));
        };
        self.disk.submit(batch, WritePriority::Now, Box::new(done));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first_gone = last.map_or(0, |last| last.index + 1);
        self.log().remove(first_gone..);
        self.write(vec![DiskWrite::TruncateFrom(first_gone)]).await
    }

    async fn purge(&mut self, through: LogId) -> io::Result<()> {
        {
            let mut log = self.log();
            log.purged = log.purged.max(Some(through));
            log.remove(..=through.index);
        }
        let purged = wire::encode(&wire::from_log_id(&through));
        self.write(vec![
            DiskWrite::PurgeThrough(through.index),
            DiskWrite::Purged(purged),
        ])
        .await
    }
}
