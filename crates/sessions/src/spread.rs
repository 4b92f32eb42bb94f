//! The gossip interface to the other nodes. The node implements it on its peer channel.

use crate::pin::{Gossip, Pin};
use crate::store::BoxFuture;
use std::time::Duration;
use twinsite_model::RoomKey;

/// Carries pins from node to node. The receiving side calls [`crate::Sessions::receive`] and
/// [`crate::Sessions::answer`].
pub trait Spread: Send + Sync + 'static {
    /// Sends to every peer without waiting. Each peer has its own bounded queue, so that a silent peer does
    /// not affect the others; the overflow is dropped. Loss is repaired, because rooms in use are gossiped
    /// again at every refresh interval.
    fn broadcast(&self, gossip: Gossip);

    /// Queries every peer for the room and returns the highest-ranking answer ([`Pin::outranks`]) received in
    /// time, even if some peers are silent. Returns as soon as all peers have responded.
    fn ask_peers(&self, room: RoomKey, within: Duration) -> BoxFuture<'_, PeersAnswer>;
}

/// The combined result of a peer query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeersAnswer {
    /// The highest-ranking answer.
    pub pin: Option<Pin>,
    /// Whether every peer responded. If not, a silent peer may have a newer pin.
    pub complete: bool,
}
