//! Storage interface for Raft: a small ordered store with atomic, durable batches.
//!
//! [`RedbDisk`] is the production implementation. [`MemoryDisk`] keeps everything in memory and
//! fails only on request. The simulation has its own implementation.

mod checksum;
mod memory;
mod redb_disk;
mod watermark;

pub use memory::MemoryDisk;
pub use redb_disk::RedbDisk;

use bytes::Bytes;
use twinsite_model::{ClusterName, Generation, NodeId};

/// Version of the on-disk format.
pub(crate) const FORMAT: u64 = 1;

/// Identifies the owner of a data directory. Checked on every open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskIdentity {
    pub cluster: ClusterName,
    pub node: NodeId,
    /// Random disk ID chosen by the caller. It is recorded for a new directory and ignored
    /// otherwise. Peers use it to distinguish this disk from another one with the same node ID.
    pub new_disk: u64,
    /// Initial generation of a new directory; ignored otherwise. It is above 1 for a cluster
    /// recreated after a total loss, so that it supersedes the former cluster.
    pub new_generation: Generation,
}

/// Reason why a disk is unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    /// Another process is using the directory.
    #[error("data directory {path} is used by another process: stop that one first")]
    Locked {
        /// The directory.
        path: String,
    },
    /// The content differs from the written data.
    #[error(
        "data directory {path} is damaged ({what}) and must not be used: move it away and let \
         this machine join again under a new node id"
    )]
    Damaged {
        /// The directory.
        path: String,
        /// The damaged part.
        what: String,
    },
    /// The directory belongs to another cluster.
    #[error(
        "data directory {path} belongs to cluster `{found}`, not to `{expected}`: name another \
         directory"
    )]
    OtherCluster {
        /// The directory.
        path: String,
        /// The cluster recorded in the directory.
        found: String,
        /// The expected cluster.
        expected: String,
    },
    /// The directory belongs to another node.
    #[error(
        "data directory {path} belongs to node {found}, not to node {expected}: name another \
         directory"
    )]
    OtherNode {
        /// The directory.
        path: String,
        /// The node recorded in the directory.
        found: NodeId,
        expected: NodeId,
    },
    /// A newer version of the program wrote the directory.
    #[error(
        "data directory {path} has format {found}; this program reads up to {newest}: install \
         the newer version"
    )]
    NewerFormat {
        /// The directory.
        path: String,
        /// The directory's format version.
        found: u64,
        /// The newest format version that this program reads.
        newest: u64,
    },
    /// A required data directory does not exist.
    #[error("there is no data directory at {path}")]
    Missing {
        /// The directory.
        path: String,
    },
    #[error(
        "the disk of {path} is full: make room, then start again; no acknowledged write is lost"
    )]
    Full {
        /// The directory.
        path: String,
    },
    /// An I/O operation failed.
    #[error("data directory {path} cannot be used: {why}")]
    Io {
        /// The directory.
        path: String,
        /// The operating system's error message.
        why: String,
    },
    /// An earlier write failed, so all later writes are rejected.
    #[error("the disk was closed after an earlier failure")]
    Closed,
}

impl DiskError {
    /// Whether the error is permanent, because the directory is damaged or does not fit this node.
    /// A supervisor must not restart the node then.
    pub const fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Damaged { .. }
                | Self::OtherCluster { .. }
                | Self::OtherNode { .. }
                | Self::NewerFormat { .. }
        )
    }
}

/// The complete contents of a disk at the time it was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskContents {
    /// The random disk ID.
    pub disk: u64,
    /// The number of forced recoveries that the disk knows of, plus one.
    pub generation: Generation,
    /// The newest known generation that excluded this node.
    pub superseded_by: Option<Generation>,
    /// The encoded vote.
    pub vote: Option<Vec<u8>>,
    /// The encoded log position up to which entries are known to be committed.
    pub committed: Option<Vec<u8>>,
    /// The encoded log position up to which entries were purged after a snapshot.
    pub purged: Option<Vec<u8>>,
    /// The encoded disk IDs of the peers.
    pub peers: Option<Vec<u8>>,
    /// The encoded entries by index, without gaps.
    pub log: Vec<(u64, Vec<u8>)>,
    /// The newest snapshot: encoded header and content.
    pub snapshot: Option<(Vec<u8>, Bytes)>,
}

/// One change of a disk's content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskWrite {
    /// Adds or replaces an entry.
    Entry {
        index: u64,
        /// Its encoding.
        bytes: Vec<u8>,
    },
    /// Removes the entries from this index on.
    TruncateFrom(u64),
    /// Removes the entries up to this index, inclusive.
    PurgeThrough(u64),
    /// Records the vote.
    Vote(Vec<u8>),
    /// Records the committed log position.
    Committed(Vec<u8>),
    /// Records the purged log position.
    Purged(Vec<u8>),
    /// Records the generation.
    Generation(Generation),
    /// Records that a newer generation has excluded this node.
    SupersededBy(Generation),
    /// Records the disk IDs of the peers.
    Peers(Vec<u8>),
    /// Replaces the snapshot.
    Snapshot {
        /// The encoded header.
        header: Vec<u8>,
        content: Bytes,
    },
}

/// When a batch must be durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WritePriority {
    /// As soon as possible, because a caller is waiting.
    Now,
    /// With the next urgent batch, or after a short delay. Losing the batch in a crash is harmless.
    Eventually,
}

/// Callback for when a batch is durable or has failed. It may run on any thread.
pub type WriteCallback = Box<dyn FnOnce(Result<(), DiskError>) + Send>;

/// A store for one node's log, vote and snapshot.
///
/// Batches become durable in the order of their submission, each as a whole. After a failure every
/// later batch fails too, so that no gap can arise.
pub trait Disk: Send + Sync + 'static {
    /// Returns the contents. Called once, before the first [`Self::submit`].
    fn load(&self) -> Result<DiskContents, DiskError>;

    /// Queues a batch and returns immediately.
    fn submit(&self, batch: Vec<DiskWrite>, urgency: WritePriority, done: WriteCallback);

    /// Waits until everything submitted is durable, and releases the directory.
    fn close(&self);
}

/// Submits a batch and waits until it is durable.
pub(crate) async fn write(disk: &dyn Disk, batch: Vec<DiskWrite>) -> Result<(), DiskError> {
    let (done, is_done) = tokio::sync::oneshot::channel();
    disk.submit(
        batch,
        WritePriority::Now,
        Box::new(move |result| {
            let _nobody_waits_any_more = done.send(result);
        }),
    );
    is_done.await.unwrap_or(Err(DiskError::Closed))
}
