//! Transport interface between peers. [`crate::grpc`] is the production transport; tests and the
//! simulation have their own.

mod connection_ring;
mod silence;

pub use connection_ring::{ConnectionRing, RING_SIZE_MAX};
pub use silence::SilenceTimer;

mod refusal;

pub use refusal::{PeerRefusal, RefusalKind};

use crate::identity::MessageRejection;
use crate::pb;
use bytes::Bytes;
use std::future::Future;
use std::time::Duration;
use twinsite_model::{Generation, NodeId};

/// A peer and its address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RaftDestination {
    /// The peer.
    pub node: NodeId,
    /// `host:port`, before any translation by the dialling node.
    pub address: String,
}

/// Traffic class of a message. Messages of different classes never wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RaftTrafficClass {
    /// Heartbeats, votes and other small urgent messages.
    Urgent,
    /// Log entries.
    Append,
    Snapshot,
}

/// A snapshot being sent to a peer.
#[derive(Debug, Clone)]
pub struct SnapshotTransfer {
    /// Sender, recipient and snapshot metadata.
    pub opening: pb::SnapshotOpening,
    pub content: Bytes,
}

/// Reason why a call got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The peer cannot be reached.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The call timed out. The message may have arrived.
    #[error("timed out")]
    TimedOut,
    /// The peer is in another generation, because of a forced recovery.
    #[error("the peer has generation {0}")]
    OtherGeneration(Generation),
    /// The peer rejected the message.
    #[error("refused: {0}")]
    Refused(PeerRefusal),
}

impl From<MessageRejection> for TransportError {
    fn from(refused: MessageRejection) -> Self {
        match refused {
            MessageRejection::OtherGeneration { ours, .. } => Self::OtherGeneration(ours),
            other => Self::Refused(PeerRefusal {
                kind: other.kind(),
                message: other.to_string(),
            }),
        }
    }
}

/// Delivers messages to peers. A response must come from the named peer, not merely from its
/// address.
///
/// The caller applies a timeout to every call. Dropping the future cancels the call.
pub trait Transport: Clone + Send + Sync + 'static {
    /// Sends a message and returns the response.
    fn exchange(
        &self,
        to: &RaftDestination,
        lane: RaftTrafficClass,
        message: pb::ExchangeRequest,
        ttl: Duration,
    ) -> impl Future<Output = Result<pb::ExchangeResponse, TransportError>> + Send;

    /// Sends a snapshot and returns the response, which follows the installation.
    fn install_snapshot(
        &self,
        to: &RaftDestination,
        snapshot: SnapshotTransfer,
        ttl: Duration,
    ) -> impl Future<Output = Result<pb::InstallSnapshotResponse, TransportError>> + Send;
}
