//! Room placement: pins held in every node's memory, gossiped between nodes, and persisted in a shared store.
//!
//! A meeting room lives in the memory of one upstream, so every participant must reach the same upstream. The
//! handle is [`Sessions`]. It depends on two traits: a [`Store`] ([`RedisStore`] or [`EmbeddedStore`]) and a
//! [`Spread`] to the other nodes. `OVERVIEW.md` has the rules that keep a room from splitting.

mod embedded;
mod keeper;
mod memory;
mod new_rooms;
mod pin;
mod placement;
mod redis;
mod runtime;
mod sessions;
mod spread;
mod store;

pub use embedded::{EmbeddedStore, ProposeFailed, Proposer};
pub use pin::{Gossip, NodeConnections, PIN_BATCH_MAX, Pin, PinEvent, PinUpdate};
pub use placement::{Placed, PlacedBy, Refused};
pub use redis::{
    Credentials, Inspected, RedisAdmin, RedisConfig, RedisConfigError, RedisServer, RedisStore, RedisStream,
    SecretSource, primary_by_sentinels,
};
pub use runtime::{Moment, Runtime};
pub use sessions::{ClusterView, PinFeed, Quorum, Sessions, SessionsOptions};
pub use spread::{PeersAnswer, Spread};
pub use store::{
    BoxFuture, LoadCursor, Loaded, PlaceRequest, Placement, Role, Store, StoreError, StoreStatus, Why,
};
