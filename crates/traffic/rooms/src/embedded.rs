//! The store in the replicated state, for demos and small setups without Redis.
//!
//! Writes are commands proposed to the leader; reads use this node's copy of the state.
//! Acknowledged writes are never lost, so this store needs no refill.
//!
//! A pin's version is the revision that placed the room. A placement decided locally while the
//! leader was slow therefore outranks the one that it replaced. It is written when the leader
//! responds again. A placement committed since then outranks both. Pins from
//! an old log may have no placement revision, and then use the revision in which they are read.
//!
//! Connection counts are not written, because nodes gossip them. Drains are not written, because
//! the state already holds them.

use crate::pin::{NodeConnections, PinUpdate, RoomPin};
use crate::runtime::BoxFuture;
use crate::store::{
    LoadCursor, PinPage, PinStore, PlaceRequest, Placement, StoreDownReason, StoreError, StoreRole,
    StoreStatus,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_model::{
    ApplyResult, Command, Effect, Refusal, Revision, RoomKey, SessionToken, State, UpstreamName,
    WallTime,
};

/// Maximum number of pins that one [`PinStore::keep`] writes, each as its own command. The rest
/// follows at the next interval.
const PINS_WRITTEN_MAX: usize = 64;

/// Why a proposal failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PinProposalError {
    /// No leader is known, or it did not answer in time.
    #[error("no leader accepted the proposal in time")]
    NoLeader,
}

/// Access to the replicated state. The node implements it on top of consensus and the peer channel.
pub trait Proposer: Send + Sync + 'static {
    /// Proposes a command through the leader and returns the result.
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<ApplyResult, PinProposalError>>;

    /// This node's copy of the state.
    fn state(&self) -> Arc<State>;
}

/// Pins in the replicated state.
pub struct EmbeddedStore<P> {
    proposer: P,
    status: watch::Sender<StoreStatus>,
}

impl<P: Proposer> EmbeddedStore<P> {
    /// Creates a store that proposes through `proposer`.
    pub fn new(proposer: P) -> Self {
        let status = StoreStatus::Up {
            role: StoreRole::Embedded,
        };
        Self {
            proposer,
            status: watch::Sender::new(status),
        }
    }

    async fn propose(&self, command: Command) -> Result<ApplyResult, StoreError> {
        match self.proposer.propose(command).await {
            Ok(applied) => Ok(applied),
            // One lost proposal does not mark the store as down; every call tries again.
            Err(PinProposalError::NoLeader) => Err(StoreError::Away(StoreDownReason::NoLeader)),
        }
    }

    fn known(state: &State, room: RoomKey) -> Option<RoomPin> {
        let pin = state.sessions.pins.get(&room)?;
        Some(RoomPin {
            upstream: pin.upstream.clone(),
            version: version(pin, state.revision),
            token: pin.token,
        })
    }

    async fn pin(
        &self,
        room: RoomKey,
        upstream: UpstreamName,
        replace: Option<UpstreamName>,
        token: SessionToken,
    ) -> Result<Placement, StoreError> {
        let applied = self
            .propose(Command::PinRoom {
                room,
                upstream,
                replace,
                token,
            })
            .await?;

        match applied.result {
            Ok(Effect::Placed(pin)) => {
                let new = !applied.events.is_empty();
                let version = version(&pin, applied.revision);
                Ok(Placement::At {
                    pin: RoomPin {
                        upstream: pin.upstream,
                        version,
                        token: pin.token,
                    },
                    new,
                })
            }
            Err(Refusal::StaleToken { seen, .. }) => Ok(Placement::Stale {
                seen,
                known: Self::known(&self.proposer.state(), room),
            }),
            Err(Refusal::SessionsFull) => Err(StoreError::Away(StoreDownReason::Full)),
            Ok(_) | Err(_) => Err(StoreError::Away(StoreDownReason::Protocol)),
        }
    }

    /// Refreshes only rooms last refreshed more than a quarter of their TTL ago, so that the log
    /// does not grow with every heartbeat. The leader expires unused rooms.
    async fn touch(
        &self,
        state: &State,
        rooms: &[RoomKey],
        token: SessionToken,
        ttl: Duration,
    ) -> Result<(), StoreError> {
        let aged = |room: &&RoomKey| {
            let pin = state.sessions.pins.get(*room);
            pin.is_some_and(|pin| state.wall.since(pin.touched) > ttl / 4)
        };
        let rooms: Vec<_> = rooms.iter().filter(aged).copied().collect();
        if !rooms.is_empty() {
            let applied = self.propose(Command::TouchRooms { rooms, token }).await?;
            if let Err(Refusal::StaleToken { seen, .. }) = applied.result {
                return Err(StoreError::Stale { seen });
            }
        }
        Ok(())
    }
}

fn version(pin: &twinsite_model::Pin, seen: Revision) -> u64 {
    pin.placed.unwrap_or(seen).0
}

impl<P: Proposer> PinStore for EmbeddedStore<P> {
    fn place(&self, request: PlaceRequest) -> BoxFuture<'_, Result<Placement, StoreError>> {
        Box::pin(self.pin(
            request.room,
            request.proposal,
            request.replace,
            request.token,
        ))
    }

    fn get(&self, room: RoomKey) -> BoxFuture<'_, Result<Option<RoomPin>, StoreError>> {
        Box::pin(async move { Ok(self.replica(room)) })
    }

    fn replica(&self, room: RoomKey) -> Option<RoomPin> {
        Self::known(&self.proposer.state(), room)
    }

    fn keep(
        &self,
        pins: Vec<PinUpdate>,
        token: SessionToken,
        ttl: Duration,
    ) -> BoxFuture<'_, Result<Vec<RoomPin>, StoreError>> {
        Box::pin(async move {
            let state = self.proposer.state();
            let mut stored = Vec::with_capacity(pins.len());
            let mut agreed = Vec::new();

            let mut written = 0;
            for PinUpdate { room, pin } in pins {
                let known = Self::known(&state, room);
                let replace = match &known {
                    Some(known) if known.upstream == pin.upstream || !pin.outranks(known) => {
                        agreed.push(room);
                        stored.push(known.clone());
                        continue;
                    }
                    // A newer local decision replaces the placement in the state.
                    Some(given_up) => Some(given_up.upstream.clone()),
                    None => None,
                };
                if written == PINS_WRITTEN_MAX {
                    stored.push(pin);
                    continue;
                }

                written += 1;
                match self.pin(room, pin.upstream, replace, token).await? {
                    Placement::At { pin, .. } => stored.push(pin),
                    Placement::Stale { seen, .. } => return Err(StoreError::Stale { seen }),
                    Placement::AskPeersFirst => {
                        return Err(StoreError::Away(StoreDownReason::Protocol));
                    }
                }
            }

            self.touch(&state, &agreed, token, ttl).await?;
            Ok(stored)
        })
    }

    /// Loads everything in one step, because the state is local and bounded.
    fn load(&self, _from: LoadCursor) -> BoxFuture<'_, Result<PinPage, StoreError>> {
        Box::pin(async move {
            let state = self.proposer.state();
            let rooms = state.sessions.pins.keys();
            let pins = rooms.filter_map(|room| {
                Some(PinUpdate {
                    room: *room,
                    pin: Self::known(&state, *room)?,
                })
            });
            Ok(PinPage {
                pins: pins.collect(),
                next: None,
            })
        })
    }

    /// A no-op: the state itself holds the newest token and rejects older ones.
    fn assert_token(&self, _token: SessionToken) {}

    fn put_connections(
        &self,
        _counts: NodeConnections,
        _token: SessionToken,
        _ttl: Duration,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async { Ok(()) })
    }

    fn put_drains(
        &self,
        _drains: BTreeMap<UpstreamName, WallTime>,
        _token: SessionToken,
        _ttl: Duration,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async { Ok(()) })
    }

    fn status(&self) -> watch::Receiver<StoreStatus> {
        self.status.subscribe()
    }

    fn incarnations(&self) -> Option<watch::Receiver<u64>> {
        None
    }
}
