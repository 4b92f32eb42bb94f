//! The history to which a node belongs, and the record of it on the disk.
//!
//! Raft takes two entries with the same term and index for the same entry. That holds only for logs
//! of one founding, so nodes of two foundings must never exchange a vote or an entry.

use crate::disk::{DiskContents, DiskError};
use crate::pb::{self, history::Kind};
use crate::wire;
use std::collections::BTreeMap;
use twinsite_model::{Generation, NodeId};

/// Identity of a founding. The disk ID is random, and a disk founds at most once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FoundingId {
    /// The founder.
    pub node: NodeId,
    /// The ID of the founder's data directory.
    pub disk: u64,
}

/// The founding from which a node's log descends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogHistory {
    /// The node belongs to no founding yet, and has neither a vote nor a log.
    Empty,
    /// A program that recorded no founding began the history, or passed it on.
    Unnamed,
    /// The history began with this founding.
    Founded(FoundingId),
}

impl LogHistory {
    /// Returns `None` for a record without a history.
    pub(crate) fn from_wire(history: Option<&pb::History>) -> Option<Self> {
        Some(match history?.kind? {
            Kind::Empty(_) => Self::Empty,
            Kind::Unnamed(_) => Self::Unnamed,
            Kind::Founded(pb::Founding { node, disk }) => Self::Founded(FoundingId {
                node: NodeId(node),
                disk,
            }),
        })
    }

    /// `founds` is whether the node is configured to found the cluster.
    pub(crate) fn to_wire(self, founds: bool) -> pb::History {
        let kind = match self {
            Self::Empty => Kind::Empty(pb::EmptyHistory { founds }),
            Self::Unnamed => Kind::Unnamed(pb::Blank {}),
            Self::Founded(FoundingId { node, disk }) => {
                Kind::Founded(pb::Founding { node: node.0, disk })
            }
        };
        pb::History { kind: Some(kind) }
    }
}

/// A node's stored knowledge of its history and its peers.
pub(crate) struct HistoryRecord {
    pub(crate) history: LogHistory,
    /// The disk ID of each peer, from the first contact at which the peer had a history.
    pub(crate) disks: BTreeMap<NodeId, u64>,
    /// The peer that knows this node with another disk, and this node's generation at that time.
    pub(crate) lost: Option<(NodeId, Generation)>,
}

impl HistoryRecord {
    pub(crate) fn read(contents: &DiskContents) -> Result<Self, DiskError> {
        let stored: pb::KnownDisks = wire::decode(contents.peers.as_deref().unwrap_or_default())
            .map_err(|error| DiskError::Damaged {
                path: "of this node".to_owned(),
                what: format!("the peers: {error}"),
            })?;
        let is_empty =
            contents.log.is_empty() && contents.vote.is_none() && contents.snapshot.is_none();
        let unrecorded = if is_empty {
            LogHistory::Empty
        } else {
            LogHistory::Unnamed
        };

        Ok(Self {
            history: LogHistory::from_wire(stored.history.as_ref()).unwrap_or(unrecorded),
            disks: stored
                .disks
                .iter()
                .map(|known| (NodeId(known.node), known.disk))
                .collect(),
            lost: stored
                .lost
                .map(|lost| (NodeId(lost.peer), Generation(lost.generation))),
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let known = |(node, disk): (&NodeId, &u64)| pb::KnownDisk {
            node: node.0,
            disk: *disk,
        };
        wire::encode(&pb::KnownDisks {
            disks: self.disks.iter().map(known).collect(),
            history: (self.history != LogHistory::Empty).then(|| self.history.to_wire(false)),
            lost: self.lost.map(|(peer, generation)| pb::LostDisk {
                peer: peer.0,
                generation: generation.0,
            }),
        })
    }
}

/// Removes the name of the history from a disk's record of its peers, as a program that records
/// none does. The simulation uses it to create the data of an earlier release.
pub fn without_history(peers: &[u8]) -> Vec<u8> {
    let stored: pb::KnownDisks = wire::decode(peers).unwrap_or_default();
    wire::encode(&pb::KnownDisks {
        disks: stored.disks,
        ..pb::KnownDisks::default()
    })
}
