//! The interface to the store that assigns rooms to upstreams.

use std::pin::Pin;
use twinsite_model::{RoomKey, UpstreamName};

/// Reasons for which a new room cannot be placed now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RoomPlacementError {
    /// It is unknown whether a quorum exists.
    #[error("no new rooms while it is unknown whether a quorum exists")]
    QuorumUnknown,
    /// Too many rooms were created recently.
    #[error("too many new rooms were created recently")]
    TooManyNew,
}

/// The store of room assignments.
pub trait RoomDirectory: Send + Sync + 'static {
    /// Returns the upstream of a room, if it is known without waiting.
    fn remembered(&self, room: RoomKey) -> Option<UpstreamName>;

    /// Returns the last known upstream of a room, even if it needs confirmation. Does not count as
    /// use of the room.
    fn last_known(&self, room: RoomKey) -> Option<UpstreamName>;

    /// Asks the other nodes for [`Proxy::upstream_in_use`](crate::Proxy::upstream_in_use), for a
    /// bounded time.
    fn find_at_peers(
        &self,
        key: RoomKey,
    ) -> Pin<Box<dyn Future<Output = Option<UpstreamName>> + Send + '_>>;

    /// Assigns `proposal` to a room unless it already has an upstream. `replace` is an upstream
    /// that is no longer usable. May wait for a store, for a bounded time. A new room counts
    /// towards the share of `client`.
    fn place<'a>(
        &'a self,
        client: std::net::IpAddr,
        room: RoomKey,
        proposal: UpstreamName,
        replace: Option<UpstreamName>,
    ) -> Pin<Box<dyn Future<Output = Result<UpstreamName, RoomPlacementError>> + Send + 'a>>;
}
