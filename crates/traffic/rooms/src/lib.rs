#![doc = include_str!("../OVERVIEW.md")]

mod background;
mod embedded;
mod gossip;
mod memory;
mod new_rooms;
mod options;
mod pin;
mod placement;
mod query;
mod redis;
mod runtime;
mod sessions;
mod shared;
mod store;

pub use embedded::{EmbeddedStore, PinProposalError, Proposer};
pub use gossip::{PeerGossip, PeersAnswer};
pub use options::{ClusterView, Quorum, SessionsOptions};
pub use pin::{Gossip, NodeConnections, PIN_BATCH_MAX, PinEvent, PinUpdate, RoomPin};
pub use query::{PlacementError, PlacementResult, PlacementSource};
pub use redis::{
    DEAD_PEER_TIMEOUT, RedisAdmin, RedisConfig, RedisConfigError, RedisCredentials, RedisServer,
    RedisServerInfo, RedisStore, RedisStream, SecretSource, primary_by_sentinels, reset_on_close,
    room_store_key, version_warning,
};
pub use runtime::BoxFuture;
pub use runtime::{Runtime, RuntimeInstant};
pub use sessions::{PinFeed, Sessions};
pub use store::{
    LoadCursor, PinPage, PinStore, PlaceRequest, Placement, StoreDownReason, StoreError, StoreRole,
    StoreStatus,
};
