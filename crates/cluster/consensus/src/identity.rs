//! This node's identity, and the checks on the identity of its peers.

use crate::changes::StateBroadcast;
use crate::disk::{Disk, DiskContents, DiskWrite, WritePriority};
use crate::error::{RaftStartError, RaftStopReason};
use crate::history::{FoundingId, HistoryRecord, LogHistory};
use crate::options::RaftOptions;
use crate::pb;
use crate::transport::RefusalKind;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;
use twinsite_model::{ClusterName, DisabledRule, Generation, NodeId};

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
        "the message has generation {theirs}, but this node has generation {ours}: the node \
         with the older generation must join again under a new node id"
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
    /// Sender and receiver belong to different foundings, or the sender knows the receiver by a
    /// former disk.
    #[error(
        "node {0} has another history than this node: one of them must join again under a new \
         node id"
    )]
    OtherHistory(NodeId),
    /// The certificate does not belong to the sender.
    #[error("the certificate does not belong to node {claimed} of this cluster")]
    OtherCertificate {
        /// The sender named in the header.
        claimed: NodeId,
    },
    /// This node has stopped, or is still waiting for a lease granted by its previous incarnation
    /// to expire.
    #[error("the node is not participating in consensus")]
    NotTakingPart,
}

impl MessageRejection {
    /// Returns the kind, if the sender can name a remedy for it.
    pub const fn kind(&self) -> Option<RefusalKind> {
        match self {
            Self::Retired(_) => Some(RefusalKind::NodeRemoved),
            Self::OtherDisk(_) => Some(RefusalKind::AnotherDisk),
            _ => None,
        }
    }

    /// Adds the kind to the status that reports this rejection.
    pub fn mark(&self, status: tonic::Status) -> tonic::Status {
        match self.kind() {
            Some(kind) => kind.mark(status),
            None => status,
        }
    }
}

/// Reason why a peer's messages are rejected until an operator acts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerConflict {
    /// The peer belongs to another founding.
    OtherHistory,
    /// The peer has lost the disk that it had at first contact.
    OtherDisk,
}

/// This node's identity towards its peers.
pub(crate) struct LocalIdentity {
    cluster: ClusterName,
    node: NodeId,
    number: u64,
    /// Whether this node is configured to found the cluster.
    founds: bool,
    generation: AtomicU64,
    record: Mutex<HistoryRecord>,
    /// The peers whose last message was rejected for a conflict.
    conflicts: Mutex<BTreeMap<NodeId, PeerConflict>>,
    /// The peers that have a history, and whose last response showed that this node is no part of
    /// it.
    pub(crate) excluding: watch::Sender<BTreeSet<NodeId>>,
    disk: Arc<dyn Disk>,
    published: Arc<StateBroadcast>,
}

impl LocalIdentity {
    /// Fails if a peer has shown that this node lost its former disk.
    pub(crate) fn new(
        options: &RaftOptions,
        disk: Arc<dyn Disk>,
        published: Arc<StateBroadcast>,
        contents: &DiskContents,
    ) -> Result<Self, RaftStartError> {
        let record = HistoryRecord::read(contents)?;
        if let Some((peer, _)) = record
            .lost
            .filter(|(_, generation)| *generation == contents.generation)
        {
            return Err(RaftStopReason::LostDisk { peer }.into());
        }

        Ok(Self {
            cluster: options.cluster.clone(),
            node: options.node,
            number: contents.disk,
            founds: options.founding.is_some(),
            generation: AtomicU64::new(contents.generation.0),
            record: Mutex::new(record),
            conflicts: Mutex::default(),
            excluding: watch::Sender::default(),
            disk,
            published,
        })
    }

    fn record(&self) -> MutexGuard<'_, HistoryRecord> {
        self.record.lock()
    }

    /// The disk writes in order, so the record is durable before any later vote or entry. The next
    /// awaited write reports a failure.
    fn store(&self, record: &HistoryRecord) {
        self.disk.submit(
            vec![DiskWrite::Peers(record.encode())],
            WritePriority::Now,
            Box::new(drop),
        );
    }

    pub(crate) fn conflicts(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerConflict>> {
        self.conflicts.lock()
    }

    pub(crate) fn generation(&self) -> Generation {
        Generation(self.generation.load(Ordering::SeqCst))
    }

    pub(crate) fn history(&self) -> LogHistory {
        self.record().history
    }

    /// Returns the history that begins if this node founds the cluster.
    pub(crate) const fn own_founding(&self) -> LogHistory {
        LogHistory::Founded(FoundingId {
            node: self.node,
            disk: self.number,
        })
    }

    /// Gives an empty node this history. Returns the node's history.
    pub(crate) fn begin_history(&self, history: LogHistory) -> LogHistory {
        let mut record = self.record();
        if record.history == LogHistory::Empty {
            record.history = history;
            self.store(&record);
        }
        record.history
    }

    /// Returns the header for a message to a peer.
    pub(crate) fn header(&self, to: NodeId) -> pb::Header {
        let record = self.record();
        pb::Header {
            cluster: self.cluster.to_string(),
            protocol: PROTOCOL,
            generation: self.generation().0,
            from: self.node.0,
            to: to.0,
            disk: self.number,
            history: Some(record.history.to_wire(self.founds)),
            recipient_disk: record.disks.get(&to).copied(),
        }
    }

    /// Validates the header of a request or response, and returns the sender.
    pub(crate) fn admit(&self, header: Option<&pb::Header>) -> Result<NodeId, MessageRejection> {
        let header = header.ok_or(MessageRejection::Malformed)?;
        if header.protocol != PROTOCOL {
            return Err(MessageRejection::OtherProtocol {
                theirs: header.protocol,
            });
        }
        if header.cluster != self.cluster.as_str() {
            return Err(MessageRejection::OtherCluster);
        }

        if header.to != self.node.0 {
            return Err(MessageRejection::OtherNode {
                meant: NodeId(header.to),
            });
        }

        let theirs = LogHistory::from_wire(header.history.as_ref());
        let theirs = theirs.ok_or(MessageRejection::Malformed)?;

        self.admit_generation(Generation(header.generation))?;
        let from = NodeId(header.from);
        let Err(conflict) = self.admit_history(from, theirs, header) else {
            if self.conflicts().remove(&from).is_some() {
                self.excluding.send_if_modified(|peers| peers.remove(&from));
            }
            return Ok(from);
        };

        if self.conflicts().insert(from, conflict) != Some(conflict) {
            tracing::warn!(peer = %from, ?conflict, "peer rejected");
        }

        Err(match conflict {
            PeerConflict::OtherHistory => MessageRejection::OtherHistory(from),
            PeerConflict::OtherDisk => MessageRejection::OtherDisk(from),
        })
    }

    /// Like `admit`, for a response. Only a response counts against this node, because it comes
    /// from the member's address. A request may come from any forgotten host.
    pub(crate) fn admit_response(
        &self,
        header: Option<&pb::Header>,
    ) -> Result<NodeId, MessageRejection> {
        let admitted = self.admit(header);
        let history = header.and_then(|header| LogHistory::from_wire(header.history.as_ref()));
        if let Err(MessageRejection::OtherHistory(peer) | MessageRejection::OtherDisk(peer)) =
            admitted
            && history.is_some_and(|history| history != LogHistory::Empty)
        {
            self.excluding.send_modify(|peers| {
                peers.insert(peer);
            });
        }
        admitted
    }

    /// Whether this node has no data from its generation, and may join any newer one.
    fn is_new(&self) -> bool {
        let record = self.record();
        record.history == LogHistory::Empty && record.disks.is_empty()
    }

    fn admit_generation(&self, theirs: Generation) -> Result<(), MessageRejection> {
        let ours = self.generation();
        if theirs == ours {
            return Ok(());
        }
        if theirs > ours && self.is_new() {
            self.generation.store(theirs.0, Ordering::SeqCst);
            self.disk.submit(
                vec![DiskWrite::Generation(theirs)],
                WritePriority::Now,
                Box::new(drop),
            );
            return Ok(());
        }
        self.observe_generation(theirs);
        Err(MessageRejection::OtherGeneration { theirs, ours })
    }

    /// Handles an authenticated peer of another generation. If the peer's generation is newer, this
    /// node stops. Its data was discarded, and with other nodes of its generation it could
    /// otherwise continue as a second cluster.
    pub(crate) fn observe_generation(&self, theirs: Generation) {
        let ours = self.generation();
        if theirs > ours && !self.is_new() && self.published.stopped().is_none() {
            // Persist this, so that it survives a restart that reaches no peer. If the write fails,
            // the next contact detects it again.
            self.disk.submit(
                vec![DiskWrite::SupersededBy(theirs)],
                WritePriority::Now,
                Box::new(drop),
            );
            self.published
                .stop(RaftStopReason::Superseded { ours, theirs });
        }
    }

    /// Compares the histories and disks of both sides. An empty node joins the sender's history. A
    /// voter that returns with another disk has lost its acknowledged entries and its vote.
    fn admit_history(
        &self,
        from: NodeId,
        theirs: LogHistory,
        header: &pb::Header,
    ) -> Result<(), PeerConflict> {
        let mut record = self.record();
        let history = self
            .common_history(&record, theirs)
            .ok_or(PeerConflict::OtherHistory)?;
        let known = record.disks.get(&from).copied();
        let is_replaced = header
            .recipient_disk
            .is_some_and(|disk| disk != self.number);

        // Two unnamed histories may differ, so one peer stops only a node that has applied no entry
        // yet.
        let is_proven = self.published.applied_index().is_none()
            || (record.history != LogHistory::Unnamed && theirs == record.history);
        if is_replaced && !is_proven && theirs != LogHistory::Empty {
            return Err(PeerConflict::OtherHistory);
        }
        if known.is_some_and(|disk| disk != header.disk) {
            return Err(PeerConflict::OtherDisk);
        }

        if is_replaced && is_proven {
            drop(record);
            self.stop_for_lost_disk(from);
            return Err(PeerConflict::OtherHistory);
        }

        // An empty peer has no vote or entry to lose, so it may still get another disk.
        let is_first_contact = known.is_none() && theirs != LogHistory::Empty;
        if is_first_contact || history != record.history {
            record
                .disks
                .extend(is_first_contact.then_some((from, header.disk)));
            record.history = history;
            self.store(&record);
        }

        Ok(())
    }

    /// Returns this node's history after a contact, or `None` if the peer has another one.
    fn common_history(&self, record: &HistoryRecord, theirs: LogHistory) -> Option<LogHistory> {
        let common = match (record.history, theirs) {
            (ours, LogHistory::Empty) => Some(ours),
            (LogHistory::Empty, theirs) => return Some(theirs),
            (ours, theirs) if ours == theirs => Some(theirs),
            (LogHistory::Unnamed, LogHistory::Founded(founding))
                if self.may_descend_from(record, founding) =>
            {
                Some(theirs)
            }
            _ => None,
        };
        DisabledRule::HistoriesMix.hook(common, Some(record.history))
    }

    /// Whether an unnamed history may have begun with this founding. An older program drops the
    /// name when it stores or passes on a log. Once every member runs a newer one, all have learnt
    /// the name, if there is one.
    fn may_descend_from(&self, record: &HistoryRecord, founding: FoundingId) -> bool {
        let own = (founding.node == self.node).then_some(self.number);
        let known = own.or_else(|| record.disks.get(&founding.node).copied());
        let may_lack_name = !self.published.state().format.names_foundings();
        let may_descend = known.map_or(may_lack_name, |disk| disk == founding.disk);
        DisabledRule::UnnamedHistoryAdoptsAny.hook(may_descend, true)
    }

    /// Stops this node, because a peer knows it with another disk. The stop survives a restart,
    /// because a founder that then reaches only empty nodes would found again.
    pub(crate) fn stop_for_lost_disk(&self, peer: NodeId) {
        if self.published.stopped().is_some() {
            return;
        }
        if DisabledRule::LostDiskContinues.is_seeded() {
            return;
        }
        let mut record = self.record();
        record.lost = Some((peer, self.generation()));
        self.store(&record);
        self.published.stop(RaftStopReason::LostDisk { peer });
    }
}
