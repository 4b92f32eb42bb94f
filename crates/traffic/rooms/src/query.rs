//! A request to place a room, and its result.

use crate::pin::RoomPin;
use twinsite_model::{RoomKey, UpstreamName};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementResult {
    pub upstream: UpstreamName,
    /// The source of the placement.
    pub by: PlacementSource,
}

/// The source that knew or chose a room's upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PlacementSource {
    /// This node's memory.
    Memory,
    /// The store had it, or accepted the proposal.
    Store,
    /// A peer's memory.
    Peer,
    /// The proposal, which is the same on all nodes. No reachable node or store knew the room.
    Proposal,
}

impl PlacementSource {
    /// Returns the label for metrics and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Store => "store",
            Self::Peer => "peer",
            Self::Proposal => "proposal",
        }
    }
}

/// Why a room was not placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// The room is new or must move, and this node does not know whether a quorum exists. Placing
    /// rooms requires a known quorum (see `docs/explanation/safety.md`).
    #[error("a new room cannot be placed while it is unknown whether a quorum exists")]
    QuorumUnknown,
    /// The room is new, and this node's rate limit is exceeded. Existing rooms are still found.
    #[error("too many new rooms were placed lately")]
    TooManyNewRooms,
}

/// A placement query. Concurrent callers whose queries differ only in the client share one
/// decision.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct PlacementQuery {
    pub room: RoomKey,
    pub replace: Option<UpstreamName>,
    /// The client whose share of new rooms is used.
    pub client: Option<std::net::IpAddr>,
}

impl PlacementQuery {
    pub(crate) fn is_met_by(&self, pin: &RoomPin) -> bool {
        self.replace.as_ref() != Some(&pin.upstream)
    }
}
