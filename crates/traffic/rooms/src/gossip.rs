//! The gossip interface to the other nodes. The node implements it on its peer channel.

use crate::pin::{Gossip, RoomPin};
use crate::runtime::BoxFuture;
use std::time::Duration;
use twinsite_model::RoomKey;

/// Carries pins from node to node. The receiving side calls [`crate::Sessions::receive`] and
/// [`crate::Sessions::answer`].
pub trait PeerGossip: Send + Sync + 'static {
    /// Sends to every peer without waiting. Each peer has its own bounded queue, so that a silent
    /// peer does not affect the others; the overflow is dropped. Loss is repaired, because rooms in
    /// use are gossiped again at every refresh interval.
    fn broadcast(&self, gossip: Gossip);

    /// Queries every peer for the room and returns the highest-ranking answer
    /// ([`RoomPin::outranks`]) received in time, even if some peers are silent. Returns as soon as
    /// all peers have responded.
    fn ask_peers(&self, room: RoomKey, timeout: Duration) -> BoxFuture<'_, PeersAnswer>;
}

/// The combined result of a peer query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeersAnswer {
    /// The highest-ranking answer.
    pub pin: Option<RoomPin>,
    /// Whether every peer responded. If not, a silent peer may have a newer pin.
    pub complete: bool,
}
