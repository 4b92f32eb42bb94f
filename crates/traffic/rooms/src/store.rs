//! The durable copy of the pins, behind one trait: Redis, or a table in the replicated state.

use crate::pin::{NodeConnections, PinUpdate, RoomPin};
use crate::runtime::BoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_model::{RoomKey, SessionToken, UpstreamName, WallTime};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlaceRequest {
    pub room: RoomKey,
    /// The upstream to use if the room is not placed yet.
    pub proposal: UpstreamName,
    /// The failed upstream that may be overwritten. Any other placement is kept.
    pub replace: Option<UpstreamName>,
    /// The node's session token.
    pub token: SessionToken,
    /// Minimum TTL of the pin from now. An existing longer TTL is never shortened.
    pub ttl: Duration,
    /// Whether all peers were asked and none knew the room. A young (recently emptied) store places
    /// a room only if this is set.
    pub peers_asked: bool,
}

/// The result of a [`PlaceRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placement {
    /// The room's current placement, new or existing.
    At {
        pin: RoomPin,
        /// Whether this request created the pin.
        new: bool,
    },
    /// The store is young and does not know the room: ask the peers, then retry.
    AskPeersFirst,
    /// The node missed a change of owner. The write was rejected.
    Stale {
        /// The newest session token that the store has seen.
        seen: SessionToken,
        /// The room's pin in the store. Reading needs no token.
        known: Option<RoomPin>,
    },
}

/// The position of a scan over all pins. The default is the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LoadCursor(pub u64);

/// One page of a scan over all pins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PinPage {
    /// The pins found. Often empty if the store is shared with other applications.
    pub pins: Vec<PinUpdate>,
    /// The cursor of the next page; `None` at the end.
    pub next: Option<LoadCursor>,
}

/// Why a store operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store is unavailable.
    #[error("the session store is unavailable: {0}")]
    Away(StoreDownReason),
    /// The node missed a change of owner. The write was rejected.
    #[error("the writer's token is older than {seen}, which the session store has seen")]
    Stale {
        /// The newest session token that the store has seen.
        seen: SessionToken,
    },
    /// The command arrived after its deadline because the store or the network stalled. The write
    /// was rejected.
    #[error("the command reached the session store too late")]
    Late,
}

impl StoreError {
    /// Whether the same call can succeed later. A stale node must learn the newer token first.
    pub fn retryable(&self) -> bool {
        !matches!(self, Self::Stale { .. })
    }
}

/// Why the store is unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum StoreDownReason {
    /// The first connection attempt has not finished.
    #[error("not connected yet")]
    Starting,
    /// Its host name has no address.
    #[error("its host name does not resolve")]
    Resolve,
    /// The host refused the connection.
    #[error("connection refused")]
    Refused,
    /// No answer to the connection attempt.
    #[error("no answer to the connection attempt")]
    ConnectTimeout,
    /// The TLS handshake failed: certificate, name or protocol.
    #[error("TLS handshake failed; check the certificate authority and the host name")]
    Tls,
    /// User name or password are wrong, missing, or cannot be read.
    #[error(
        "user name or password are missing, unreadable or wrong (their files must be UTF-8, and \
         at most 4 KiB)"
    )]
    Authentication,
    /// Connected, but the server does not respond (hung or partitioned).
    #[error("it does not answer")]
    ResponseTimeout,
    /// The connection broke.
    #[error("the connection broke")]
    Closed,
    /// It is reading its data from disk.
    #[error("it is loading its data")]
    Loading,
    /// It is a replica, or was made one.
    #[error("it is read-only (a replica?)")]
    ReadOnly,
    /// It belongs to a Redis Cluster that keeps these keys elsewhere.
    #[error("it is a Redis Cluster node that does not hold these keys")]
    Misrouted,
    /// It refuses writes (memory full, disk error, permission).
    #[error("it refuses writes (memory, disk or permission)")]
    Refusing,
    /// The response does not match the request.
    #[error("its response is not understood")]
    Protocol,
    /// Embedded store: no leader took the proposal in time.
    #[error("no leader accepted the proposal in time")]
    NoLeader,
    /// Embedded store: the room limit is reached.
    #[error("the embedded store is full")]
    Full,
}

/// The kind of an available store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreRole {
    /// A Redis that accepted a write.
    Primary,
    /// The replicated state.
    Embedded,
}

/// The store's availability, as reported to the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreStatus {
    /// The store accepts writes.
    Up {
        /// The kind of store.
        role: StoreRole,
    },
    /// The store is unavailable.
    Down { why: StoreDownReason },
}

impl StoreStatus {
    /// Whether the store is available.
    pub fn is_up(&self) -> bool {
        matches!(self, Self::Up { .. })
    }
}

/// Durable storage of pins. A write is rejected if its session token is older than the newest that
/// the store has seen. Otherwise the write raises the stored token.
pub trait PinStore: Send + Sync + 'static {
    /// Places a room if it is unplaced, or is on exactly the upstream being replaced.
    fn place(&self, request: PlaceRequest) -> BoxFuture<'_, Result<Placement, StoreError>>;

    /// Returns the room's pin. Needs no token.
    fn get(&self, room: RoomKey) -> BoxFuture<'_, Result<Option<RoomPin>, StoreError>>;

    /// Returns the room's pin from a local replica, without waiting. Stores without a replica
    /// return `None`.
    fn replica(&self, _room: RoomKey) -> Option<RoomPin> {
        None
    }

    /// Refreshes at most [`crate::PIN_BATCH_MAX`] pins in use, and returns the store's pin for
    /// each, in the same order.
    ///
    /// * A missing pin is written.
    /// * A matching pin has its TTL extended to `ttl`, never shortened.
    /// * If the store has another upstream, the higher version wins. On a tie the store's pin wins
    ///   and gets a new version.
    fn keep(
        &self,
        pins: Vec<PinUpdate>,
        token: SessionToken,
        ttl: Duration,
    ) -> BoxFuture<'_, Result<Vec<RoomPin>, StoreError>>;

    /// Returns one page of a scan over all pins, to fill a node's memory at start-up.
    fn load(&self, from: LoadCursor) -> BoxFuture<'_, Result<PinPage, StoreError>>;

    /// Raises the store's token as soon as the store is reachable. Never waits.
    fn assert_token(&self, token: SessionToken);

    /// Replaces this node's connection counts.
    fn put_connections(
        &self,
        counts: NodeConnections,
        token: SessionToken,
        ttl: Duration,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Replaces the mirror of the upstreams that an operator is draining, with their start times.
    fn put_drains(
        &self,
        drains: BTreeMap<UpstreamName, WallTime>,
        token: SessionToken,
        ttl: Duration,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Returns the store's availability.
    fn status(&self) -> watch::Receiver<StoreStatus>;

    /// Returns the store's incarnation counter, which changes whenever data may have been lost: on
    /// a reconnect, or when the store is found empty. All live pins are then rewritten. `None`
    /// means that the store never loses acknowledged writes.
    fn incarnations(&self) -> Option<watch::Receiver<u64>>;
}
