//! Forced recovery: the quorum is permanently lost, and an operator names one survivor.
//!
//! Recovery runs offline, on the survivor's data directory. The survivor becomes the only member
//! and the generation increases. Messages between the old and the new generation are then rejected
//! in both directions. The survivor commits its uncommitted entries, so that no entry it may have
//! acknowledged is lost.

use crate::disk::{self, Disk, DiskContents, DiskError, DiskIdentity, DiskWrite, RedbDisk};
use crate::pb;
use crate::raft_types::{Address, Membership, Payload, log_id, vote};
use crate::wire::{self, WireError};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use twinsite_model::{ClusterName, Generation, NodeId};

/// Reason why a recovery was rejected. The data is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The requested generation is not newer than the current one.
    #[error("the data has generation {current}; choose a generation later than {given}")]
    GenerationNotNewer {
        /// The generation on the disk.
        current: Generation,
        /// The requested generation.
        given: Generation,
    },
    /// The node is not a voter, so its log may lack any entry.
    #[error("node {0} is not a voter according to its own data: choose another survivor")]
    NotVoter(NodeId),
}

/// Result of a forced recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryOutcome {
    /// The removed members.
    pub lost: Vec<NodeId>,
    pub generation: Generation,
    /// Number of entries that the survivor did not know to be committed, and that now are.
    pub adopted: u64,
}

/// Makes the node with this data directory the only member, in a new generation. The node must not
/// be running.
pub async fn recover(
    directory: &Path,
    cluster: &ClusterName,
    survivor: NodeId,
    generation: Generation,
) -> Result<RecoveryOutcome, RecoveryError> {
    let identity = DiskIdentity {
        cluster: cluster.clone(),
        node: survivor,
        new_disk: 0,
        new_generation: generation,
    };
    let disk = RedbDisk::open_existing(directory, &identity)?;
    let result = recover_disk(&disk, survivor, generation).await;
    disk.close();
    result
}

/// Like `recover`, but on any disk. The simulation uses it too.
pub async fn recover_disk(
    disk: &dyn Disk,
    survivor: NodeId,
    generation: Generation,
) -> Result<RecoveryOutcome, RecoveryError> {
    let contents = disk.load()?;
    if generation <= contents.generation {
        return Err(RecoveryError::GenerationNotNewer {
            current: contents.generation,
            given: generation,
        });
    }
    let before = DiskSummary::read(&contents).map_err(|error| DiskError::Damaged {
        path: "of the survivor".to_owned(),
        what: error.to_string(),
    })?;
    let Some(address) = before.membership.get_node(&survivor.0) else {
        return Err(RecoveryError::NotVoter(survivor));
    };
    if !before
        .membership
        .voter_ids()
        .any(|voter| voter == survivor.0)
    {
        return Err(RecoveryError::NotVoter(survivor));
    }
    let alone = Membership::new(
        vec![BTreeSet::from([survivor.0])],
        BTreeMap::from([(survivor.0, Address(address.0.clone()))]),
    )
    .map_err(|_| RecoveryError::NotVoter(survivor))?;

    // Use a new term, so that the entry cannot be mistaken for another one at the same index.
    let term = before.term + 1;
    let index = before.next_index;
    let entry = openraft::Entry {
        log_id: log_id(term, index),
        payload: Payload::Membership(alone),
    };
    let mut batch = Vec::new();
    if let Some(snapshot) = before
        .snapshot
        .filter(|snapshot| before.log_next <= snapshot.index)
    {
        // The node crashed after installing a snapshot and before purging the entries that it
        // replaces. The snapshot covers them all, and keeping them would leave a gap before the new
        // entry.
        batch.extend([
            DiskWrite::TruncateFrom(0),
            DiskWrite::Purged(wire::encode(&snapshot)),
        ]);
    }
    batch.extend([
        DiskWrite::Generation(generation),
        DiskWrite::Vote(wire::encode(&wire::from_vote(&vote(
            term, survivor.0, false,
        )))),
        DiskWrite::Entry {
            index,
            bytes: wire::encode(&wire::from_entry(&entry)),
        },
    ]);
    disk::write(disk, batch).await?;
    Ok(RecoveryOutcome {
        lost: before
            .membership
            .nodes()
            .map(|(node, _)| NodeId(*node))
            .filter(|node| *node != survivor)
            .collect(),
        generation,
        adopted: index.saturating_sub(before.committed_next),
    })
}

/// Returns the members as of the end of the log, for use before Raft starts.
pub(crate) fn members_on_disk(contents: &DiskContents) -> Result<Vec<(u64, Address)>, WireError> {
    let members = DiskSummary::read(contents)?.membership;
    Ok(members
        .nodes()
        .map(|(node, address)| (*node, address.clone()))
        .collect())
}

/// Term, membership and log positions read from a disk.
struct DiskSummary {
    membership: Membership,
    term: u64,
    next_index: u64,
    committed_next: u64,
    /// Index after the last entry of the log, ignoring the snapshot.
    log_next: u64,
    /// The last entry covered by the snapshot.
    snapshot: Option<pb::LogId>,
}

impl DiskSummary {
    fn read(contents: &DiskContents) -> Result<Self, WireError> {
        let mut before = Self {
            membership: Membership::default(),
            term: 0,
            next_index: 0,
            committed_next: 0,
            log_next: 0,
            snapshot: None,
        };
        if let Some((header, content)) = &contents.snapshot {
            let meta = wire::to_snapshot(wire::decode(header)?, content)?;
            before.membership = meta.last_membership.membership().clone();
            before.snapshot = meta.last_log_id.as_ref().map(wire::from_log_id);
            before.include(before.snapshot);
            before.committed_next = before.next_index;
        }

        if let Some(bytes) = &contents.purged {
            let purged: pb::LogId = wire::decode(bytes)?;
            before.log_next = purged.index + 1;
            before.include(Some(purged));
        }

        if let Some(bytes) = &contents.vote {
            before.term = before.term.max(wire::decode::<pb::Vote>(bytes)?.term);
        }

        for (_, bytes) in &contents.log {
            let entry = wire::to_entry(wire::decode(bytes)?)?;
            before.log_next = entry.log_id.index + 1;
            before.include(Some(wire::from_log_id(&entry.log_id)));
            // A snapshot that is newer than an entry also has the newer membership.
            if let Payload::Membership(membership) = entry.payload
                && entry.log_id.index >= before.committed_next
            {
                before.membership = membership;
            }
        }

        if let Some(bytes) = &contents.committed {
            let committed: pb::LogId = wire::decode(bytes)?;
            before.committed_next = before.committed_next.max(committed.index + 1);
        }
        Ok(before)
    }

    fn include(&mut self, id: Option<pb::LogId>) {
        if let Some(id) = id {
            self.term = self.term.max(id.term);
            self.next_index = self.next_index.max(id.index + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;
    use crate::raft_types::{SnapshotMeta, StoredMembership};
    use bytes::Bytes;

    fn entry(index: u64) -> DiskWrite {
        let entry = openraft::Entry {
            log_id: log_id(3, index),
            payload: Payload::Blank,
        };
        DiskWrite::Entry {
            index,
            bytes: wire::encode(&wire::from_entry(&entry)),
        }
    }

    /// Simulates a crash between installing a snapshot and purging the entries that it replaces.
    #[tokio::test]
    async fn a_snapshot_ahead_of_the_log_leaves_no_gap() {
        let members = [1, 2, 3].map(|id| (id, Address(format!("node-{id}"))));
        let membership =
            Membership::new(vec![BTreeSet::from([1, 2, 3])], BTreeMap::from(members)).unwrap();
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(4, 90)),
            last_membership: StoredMembership::new(Some(log_id(4, 80)), membership),
        };
        let content = Bytes::from_static(b"content");
        let header = wire::encode(&wire::from_snapshot(&meta, &content));
        let disk = MemoryDisk::new(1);
        let mut batch: Vec<_> = (5..=20).map(entry).collect();
        batch.push(DiskWrite::Snapshot { header, content });
        disk::write(&disk, batch).await.unwrap();

        let recovered = recover_disk(&disk, NodeId(1), Generation(2)).await.unwrap();
        assert_eq!(recovered.lost, [NodeId(2), NodeId(3)]);
        let after = disk.load().unwrap();
        assert_eq!(
            after
                .log
                .iter()
                .map(|(index, _)| *index)
                .collect::<Vec<_>>(),
            [91]
        );
        let purged: pb::LogId = wire::decode(&after.purged.unwrap()).unwrap();
        assert_eq!((purged.term, purged.index), (4, 90));
        let vote: pb::Vote = wire::decode(&after.vote.unwrap()).unwrap();
        assert_eq!(vote.term, 5);
    }
}
