//! A scripted store and scripted peers.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use twinsite_model::{RoomKey, SessionToken, UpstreamName, WallTime};
use twinsite_rooms::{
    BoxFuture, Gossip, LoadCursor, NodeConnections, PeerGossip, PeersAnswer, PinPage, PinStore,
    PinUpdate, PlaceRequest, Placement, RoomPin, StoreDownReason, StoreError, StoreRole,
    StoreStatus,
};

pub(crate) fn room(number: u8) -> RoomKey {
    RoomKey([number; 16])
}

pub(crate) fn name(upstream: &str) -> UpstreamName {
    UpstreamName::new(upstream).unwrap()
}

pub(crate) fn pin(upstream: &str, version: u64) -> RoomPin {
    RoomPin {
        upstream: name(upstream),
        version,
        token: SessionToken::new(1, 1),
    }
}

/// How the store behaves.
#[derive(Default)]
pub(crate) struct Script {
    /// The store places rooms only after the peers were asked.
    pub(crate) young: bool,
    /// The store is unavailable.
    pub(crate) away: bool,
    /// Duration of a refresh.
    pub(crate) keep_takes: Duration,
    /// The results of successive scan calls. After an error, the caller must retry.
    pub(crate) pages: Vec<Result<Vec<PinUpdate>, ()>>,
}

#[derive(Default)]
struct StoreRecord {
    pins: BTreeMap<RoomKey, RoomPin>,
    requests: Vec<PlaceRequest>,
    kept: Vec<(PinUpdate, Duration)>,
    cursors: Vec<u64>,
}

/// A store that follows a script and records its requests.
pub(crate) struct ScriptedStore {
    script: Script,
    noted: Mutex<StoreRecord>,
    status: watch::Sender<StoreStatus>,
    pub(crate) registry_writes: AtomicUsize,
}

impl ScriptedStore {
    pub(crate) fn new(script: Script) -> Self {
        let status = if script.away {
            StoreStatus::Down {
                why: StoreDownReason::Refused,
            }
        } else {
            StoreStatus::Up {
                role: StoreRole::Primary,
            }
        };
        Self {
            script,
            noted: Mutex::default(),
            status: watch::Sender::new(status),
            registry_writes: AtomicUsize::new(0),
        }
    }

    fn noted(&self) -> MutexGuard<'_, StoreRecord> {
        self.noted.lock()
    }

    /// Inserts a pin, as if another node had placed the room.
    pub(crate) fn has(&self, room: RoomKey, pin: RoomPin) {
        self.noted().pins.insert(room, pin);
    }

    pub(crate) fn requests(&self) -> Vec<PlaceRequest> {
        self.noted().requests.clone()
    }

    pub(crate) fn kept(&self) -> Vec<(PinUpdate, Duration)> {
        self.noted().kept.clone()
    }

    pub(crate) fn cursors(&self) -> Vec<u64> {
        self.noted().cursors.clone()
    }
}

impl PinStore for ScriptedStore {
    fn place(&self, request: PlaceRequest) -> BoxFuture<'_, Result<Placement, StoreError>> {
        let mut noted = self.noted();
        noted.requests.push(request.clone());
        let known = noted.pins.get(&request.room).cloned();
        let answer = match known {
            Some(pin) if Some(&pin.upstream) != request.replace.as_ref() => {
                Placement::At { pin, new: false }
            }
            None if self.script.young && !request.peers_asked => Placement::AskPeersFirst,
            known => {
                let version = known.map_or(100, |known| known.version) + 1;
                let pin = RoomPin {
                    upstream: request.proposal,
                    version,
                    token: request.token,
                };
                noted.pins.insert(request.room, pin.clone());
                Placement::At { pin, new: true }
            }
        };
        Box::pin(async move { Ok(answer) })
    }

    fn get(&self, room: RoomKey) -> BoxFuture<'_, Result<Option<RoomPin>, StoreError>> {
        let pin = self.noted().pins.get(&room).cloned();
        Box::pin(async move { Ok(pin) })
    }

    fn keep(
        &self,
        pins: Vec<PinUpdate>,
        _token: SessionToken,
        ttl: Duration,
    ) -> BoxFuture<'_, Result<Vec<RoomPin>, StoreError>> {
        self.noted()
            .kept
            .extend(pins.iter().map(|update| (update.clone(), ttl)));
        Box::pin(async move {
            sleep(self.script.keep_takes).await;
            Ok(pins.into_iter().map(|update| update.pin).collect())
        })
    }

    fn load(&self, from: LoadCursor) -> BoxFuture<'_, Result<PinPage, StoreError>> {
        let mut noted = self.noted();
        let step = noted.cursors.len();
        noted.cursors.push(from.0);
        let last = step + 1 >= self.script.pages.len();
        let next = (!last).then_some(LoadCursor(from.0 + 1));
        let answer = match self.script.pages.get(step) {
            None => Ok(PinPage::default()),
            Some(Ok(pins)) => Ok(PinPage {
                pins: pins.clone(),
                next,
            }),
            Some(Err(())) => Err(StoreError::Away(StoreDownReason::Closed)),
        };
        Box::pin(async move { answer })
    }

    fn assert_token(&self, _token: SessionToken) {}

    fn put_connections(
        &self,
        _counts: NodeConnections,
        _token: SessionToken,
        _ttl: Duration,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        self.registry_writes.fetch_add(1, Ordering::Relaxed);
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

/// The other nodes.
#[derive(Default)]
pub(crate) struct ScriptedPeers {
    answer: Mutex<(PeersAnswer, bool)>,
    broadcasts: Mutex<Vec<Gossip>>,
}

impl ScriptedPeers {
    /// Sets the peers' response. With `late`, it arrives at the very end of the timeout.
    pub(crate) fn set_answer(&self, answer: PeersAnswer, late: bool) {
        *self.answer.lock() = (answer, late);
    }

    pub(crate) fn broadcasts(&self) -> usize {
        self.broadcasts.lock().len()
    }

    pub(crate) fn broadcast_pins(&self) -> Vec<PinUpdate> {
        self.broadcasts
            .lock()
            .iter()
            .flat_map(|gossip| gossip.pins.clone())
            .collect()
    }
}

impl PeerGossip for ScriptedPeers {
    fn broadcast(&self, gossip: Gossip) {
        self.broadcasts.lock().push(gossip);
    }

    fn ask_peers(&self, _room: RoomKey, timeout: Duration) -> BoxFuture<'_, PeersAnswer> {
        let (answer, late) = self.answer.lock().clone();
        Box::pin(async move {
            if late {
                // Timers fire in the tick after their deadline.
                sleep(timeout + Duration::from_millis(2)).await;
            }
            answer
        })
    }
}
