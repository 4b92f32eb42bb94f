//! This node's identity, and the checks on the identity of its peers.

use crate::changes::StateBroadcast;
use crate::disk::{Disk, DiskContents, DiskError, DiskWrite, WritePriority};
use crate::error::RaftStopReason;
use crate::pb;
use crate::wire;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use twinsite_model::{ClusterName, Generation, NodeId};

/// Version of the protocol between nodes.
pub(crate) const PROTOCOL: u32 = 1;

/// Reason for rejecting a peer's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageRejection {
    /// The header or another required field is missing.
    #[error("the message is malformed")]
    Malformed,
    /// The sender belongs to another cluster.
    #[error("the message is from another cluster")]
    OtherCluster,
    /// The sender uses another protocol version.
    #[error("the message uses protocol {theirs}, this node uses {PROTOCOL}")]
    OtherProtocol {
        /// The sender's protocol version.
        theirs: u32,
    },
    /// The message is addressed to another node.
    #[error("the message is meant for node {meant}: check the addresses of the members")]
    OtherNode {
        /// The intended recipient.
        meant: NodeId,
    },
    /// Sender and receiver are in different generations, because of a forced recovery.
    #[error(
        "the message has generation {theirs}, but this node has generation {ours}: the node with the older generation must join again under a new node id"
    )]
    OtherGeneration {
        /// The sender's generation.
        theirs: Generation,
        /// The receiver's generation.
        ours: Generation,
    },
    /// The sender was removed from the cluster.
    #[error("node {0} was removed from the cluster: it must join again under a new node id")]
    Retired(NodeId),
    /// The sender's disk ID differs from the one at first contact.
    #[error("node {0} has another disk than before: it must join again under a new node id")]
    OtherDisk(NodeId),
    /// The certificate does not belong to the sender.
    #[error("the certificate does not belong to node {claimed} of this cluster")]
    OtherCertificate {
        /// The sender named in the header.
        claimed: NodeId,
    },
    /// This node has stopped, or is still waiting for a lease granted by its previous incarnation to expire.
    #[error("the node is not participating in consensus")]
    NotTakingPart,
}

/// This node's identity towards its peers.
pub(crate) struct LocalIdentity {
    cluster: ClusterName,
    node: NodeId,
    number: u64,
    generation: AtomicU64,
    /// Whether the disk had no log and no vote at start-up. Such a node may join a cluster of any generation.
    is_new: bool,
    peers: Mutex<BTreeMap<u64, u64>>,
    disk: Arc<dyn Disk>,
    published: Arc<StateBroadcast>,
}

impl LocalIdentity {
    pub(crate) fn new(
        cluster: ClusterName,
        node: NodeId,
        disk: Arc<dyn Disk>,
        published: Arc<StateBroadcast>,
        contents: &DiskContents,
    ) -> Result<Self, DiskError> {
        let peers: pb::KnownDisks =
            wire::decode(contents.peers.as_deref().unwrap_or_default()).map_err(|error| {
                DiskError::Damaged { path: "of this node".to_owned(), what: format!("the peers: {error}") }
            })?;
        Ok(Self {
            cluster,
            node,
            number: contents.disk,
            generation: AtomicU64::new(contents.generation.0),
            is_new: contents.log.is_empty() && contents.vote.is_none() && contents.snapshot.is_none(),
            peers: Mutex::new(peers.disks.into_iter().map(|known| (known.node, known.disk)).collect()),
            disk,
            published,
        })
    }

    pub(crate) fn generation(&self) -> Generation {
        Generation(self.generation.load(Ordering::SeqCst))
    }

    /// Returns the header for a message to a peer.
    pub(crate) fn header(&self, to: NodeId) -> pb::Header {
        pb::Header {
            cluster: self.cluster.to_string(),
            protocol: PROTOCOL,
            generation: self.generation().0,
            from: self.node.0,
            to: to.0,
            disk: self.number,
        }
    }

    /// Validates the header of a request or response, and returns the sender.
    pub(crate) fn admit(&self, header: Option<&pb::Header>) -> Result<NodeId, MessageRejection> {
        let header = header.ok_or(MessageRejection::Malformed)?;
        if header.protocol != PROTOCOL {
            return Err(MessageRejection::OtherProtocol { theirs: header.protocol });
        }
        if header.cluster != self.cluster.as_str() {
            return Err(MessageRejection::OtherCluster);
        }
        if header.to != self.node.0 {
            return Err(MessageRejection::OtherNode { meant: NodeId(header.to) });
        }
        self.admit_generation(Generation(header.generation))?;
        self.admit_disk(header.from, header.disk)?;
        Ok(NodeId(header.from))
    }

    fn admit_generation(&self, theirs: Generation) -> Result<(), MessageRejection> {
        let ours = self.generation();
        if theirs == ours {
            return Ok(());
        }
        // An empty node has no data from an old generation, so it adopts the generation of its first contact.
        // After that the normal rule applies.
        let first_contact = self.peers.lock().unwrap_or_else(PoisonError::into_inner).is_empty();
        if theirs > ours && self.is_new && first_contact {
            self.generation.store(theirs.0, Ordering::SeqCst);
            self.disk.submit(vec![DiskWrite::Generation(theirs)], WritePriority::Now, Box::new(drop));
            return Ok(());
        }
        self.observe_generation(theirs);
        Err(MessageRejection::OtherGeneration { theirs, ours })
    }

    /// Handles an authenticated peer of another generation. If the peer's generation is newer, this node
    /// stops. Its data was discarded, and with other nodes of its generation it could otherwise continue as a
    /// second cluster.
    pub(crate) fn observe_generation(&self, theirs: Generation) {
        let ours = self.generation();
        if theirs > ours && self.published.stopped().is_none() {
            // Persist this, so that it survives a restart that reaches no peer. If the write fails, the next
            // contact detects it again.
            self.disk.submit(vec![DiskWrite::SupersededBy(theirs)], WritePriority::Now, Box::new(drop));
            self.published.stop(RaftStopReason::Superseded { ours, theirs });
        }
    }

    /// Records a peer's disk ID at first contact, and rejects any other ID later. A voter that returns with
    /// an empty disk has lost its acknowledged entries and its vote.
    fn admit_disk(&self, node: u64, disk: u64) -> Result<(), MessageRejection> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        match peers.get(&node) {
            Some(known) if *known == disk => return Ok(()),
            Some(_) => return Err(MessageRejection::OtherDisk(NodeId(node))),
            None => {}
        }
        peers.insert(node, disk);
        let disks = peers.iter().map(|(node, disk)| pb::KnownDisk { node: *node, disk: *disk }).collect();
        let known = wire::encode(&pb::KnownDisks { disks });
        // The next awaited write reports a disk failure. A failure here only loses the recorded disk ID.
        self.disk.submit(vec![DiskWrite::Peers(known)], WritePriority::Now, Box::new(drop));
        Ok(())
    }
}
