//! The bounded in-memory pin table. It notifies the proxy whenever a room moves.
#![allow(
    clippy::disallowed_types,
    reason = "looked up with every request; reports sort their entries"
)]

use crate::pin::{PinEvent, PinUpdate, RoomPin, VERSION_PROVISIONAL};
use crate::runtime::{Runtime, RuntimeInstant};
use parking_lot::{Mutex, MutexGuard, RwLock};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;
use twinsite_model::{RoomKey, SessionToken, UpstreamName};

/// Number of shards. Cores look up rooms concurrently, and this many locks keep contention low.
const SHARDS: usize = 16;

/// Number of entries sampled to pick an eviction victim in a full shard.
const EVICTION_SAMPLE: usize = 16;

/// Time for which an observed tunnel counts as open. The node reports its tunnels about once a
/// second.
const LIVE_LASTS: Duration = Duration::from_secs(30);

struct Entry {
    pin: RoomPin,
    /// When the store or a peer last confirmed the pin. If the upstream was lost after that, the
    /// room may have moved.
    vouched: RuntimeInstant,
    /// When it was last used, here or on a peer.
    touched: RuntimeInstant,
    /// When local use was last queued for the store and the peers.
    noted: RuntimeInstant,
    /// When a tunnel of this node was last seen in it.
    live: Option<RuntimeInstant>,
    /// Whether the room ever had a tunnel of this node. Any client can name a room, so only a
    /// tunnel proves that it is in use.
    proven: bool,
    /// The store has acknowledged it.
    confirmed: bool,
}

impl Entry {
    fn is_live(&self, now: RuntimeInstant) -> bool {
        self.live.is_some_and(|seen| now < seen + LIVE_LASTS)
    }
}

#[derive(Default)]
struct Shard {
    rooms: HashMap<RoomKey, Entry>,
    /// Rooms used or placed here since they were last sent to the store. A separate set, so that
    /// collecting them does not scan the table while requests wait for the lock.
    dirty: BTreeSet<RoomKey>,
    /// Rooms used or placed here since they were last gossiped.
    unspread: BTreeSet<RoomKey>,
}

impl Shard {
    fn note_use(&mut self, room: RoomKey) {
        self.dirty.insert(room);
        self.unspread.insert(room);
    }

    fn remove(&mut self, room: &RoomKey) {
        self.rooms.remove(room);
        self.dirty.remove(room);
        self.unspread.remove(room);
    }
}

/// Size and lifetime limits of the pin table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TableLimits {
    /// Maximum number of rooms. Rooms with a live tunnel of this node are never evicted.
    pub pins_max: usize,
    /// TTL of an unused room.
    pub ttl: Duration,
    /// TTL of a room that never had a tunnel.
    pub unproven_ttl: Duration,
    /// Minimum interval between reports of one room's use to the store and the peers.
    pub note_interval: Duration,
    /// Maximum number of events that a subscriber may lag behind.
    pub events_max: usize,
}

/// The result of merging an incoming pin with the known one.
enum MergeOutcome {
    /// The incoming pin replaces the known one.
    Yields { to: RoomPin, confirmed: bool },
    /// The known pin stays.
    Stands,
    /// The known pin stays, and the source of the incoming one is out of date. The known pin must
    /// be sent to the store and the peers even if the room is unused here, or they would never
    /// converge.
    Insists,
}

impl MergeOutcome {
    /// Merges by rank alone.
    fn of(known: &RoomPin, heard: RoomPin, confirmed: bool) -> Self {
        if heard.outranks(known) {
            Self::Yields {
                to: heard,
                confirmed,
            }
        } else if known.upstream == heard.upstream {
            Self::Stands
        } else {
            Self::Insists
        }
    }
}

/// Pins that must be refreshed in the store.
#[derive(Debug, Default)]
pub(crate) struct DirtyPins {
    /// Pins of rooms that had a tunnel.
    pub proven: Vec<PinUpdate>,
    /// Pins of rooms that never had a tunnel.
    pub unproven: Vec<PinUpdate>,
}

pub(crate) struct PinTable {
    shards: Vec<Mutex<Shard>>,
    shard_max: usize,
    limits: TableLimits,
    runtime: Arc<dyn Runtime>,
    lost: RwLock<HashMap<UpstreamName, RuntimeInstant>>,
    events: broadcast::Sender<PinEvent>,
}

impl PinTable {
    pub(crate) fn new(limits: TableLimits, runtime: Arc<dyn Runtime>) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            shard_max: limits.pins_max.div_ceil(SHARDS).max(1),
            lost: RwLock::default(),
            events: broadcast::Sender::new(limits.events_max.max(1)),
            limits,
            runtime,
        }
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<PinEvent> {
        self.events.subscribe()
    }

    fn shard(&self, room: RoomKey) -> MutexGuard<'_, Shard> {
        // Room keys are hashes already: any byte spreads them evenly.
        self.shards[usize::from(room.0[0]) % SHARDS].lock()
    }

    fn emit(&self, event: PinEvent) {
        // Having no subscriber is not an error.
        let _ = self.events.send(event);
    }

    fn alive(&self, entry: &Entry, now: RuntimeInstant) -> bool {
        let ttl = if entry.proven {
            self.limits.ttl
        } else {
            self.limits.unproven_ttl
        };
        now < entry.touched + ttl
    }

    /// Whether the upstream was lost after the pin was last confirmed. Another node may then have
    /// moved the room without this node knowing.
    fn suspect(&self, entry: &Entry) -> bool {
        let lost = self.lost.read();
        lost.get(&entry.pin.upstream)
            .is_some_and(|at| *at >= entry.vouched)
    }

    /// Returns the room's pin if memory alone can be trusted. Counts as use of the room.
    pub(crate) fn find(&self, room: RoomKey, replace: Option<&UpstreamName>) -> Option<RoomPin> {
        let now = self.runtime.now();
        let mut shard = self.shard(room);
        let entry = shard.rooms.get_mut(&room)?;
        if !self.alive(entry, now) || Some(&entry.pin.upstream) == replace || self.suspect(entry) {
            return None;
        }

        entry.touched = now;
        let pin = entry.pin.clone();
        if self.should_report_use(entry, now) {
            shard.note_use(room);
        }
        Some(pin)
    }

    /// Throttles reports of use, so that not every request causes a store write.
    fn should_report_use(&self, entry: &mut Entry, now: RuntimeInstant) -> bool {
        let due = now >= entry.noted + self.limits.note_interval;
        if due {
            entry.noted = now;
        }
        due
    }

    /// Returns the pin in memory, trusted or not, for peer queries and operators.
    pub(crate) fn peek(&self, room: RoomKey) -> Option<RoomPin> {
        let now = self.runtime.now();
        let shard = self.shard(room);
        shard
            .rooms
            .get(&room)
            .filter(|entry| self.alive(entry, now))
            .map(|entry| entry.pin.clone())
    }

    /// Whether the room ever had a tunnel of this node.
    pub(crate) fn is_proven(&self, room: RoomKey) -> bool {
        self.shard(room)
            .rooms
            .get(&room)
            .is_some_and(|entry| entry.proven)
    }

    /// Merges the store's response to a placement and returns the winning pin.
    ///
    /// The pin in memory stays only if it is newer. A store that lost data may respond with a pin
    /// older than the one being replaced; that pin is then adopted with a higher version.
    pub(crate) fn adopt_placement(
        &self,
        room: RoomKey,
        answer: RoomPin,
        replace: Option<&UpstreamName>,
    ) -> RoomPin {
        self.update(room, answer, true, |known, answer| {
            if known.upstream == answer.upstream {
                let version = answer.version.max(known.version);
                MergeOutcome::Yields {
                    to: RoomPin { version, ..answer },
                    confirmed: true,
                }
            } else if Some(&known.upstream) == replace && !answer.outranks(known) {
                let version = known.version.saturating_add(1);
                MergeOutcome::Yields {
                    to: RoomPin { version, ..answer },
                    confirmed: false,
                }
            } else {
                MergeOutcome::of(known, answer, true)
            }
        })
    }

    /// Adopts the store's response to a refresh, unless the pin in memory has changed since.
    pub(crate) fn adopt_kept(&self, sent: &PinUpdate, answer: RoomPin) {
        let mut shard = self.shard(sent.room);
        let Some(entry) = shard.rooms.get_mut(&sent.room) else {
            return;
        };
        if entry.pin != sent.pin && !answer.outranks(&entry.pin) {
            return;
        }

        let moved = entry.pin.upstream != answer.upstream;
        if moved {
            metrics::counter!("twinsite_sessions_contested_pins_total").increment(1);
            self.emit(PinEvent::Changed {
                room: sent.room,
                upstream: answer.upstream.clone(),
            });
        }

        entry.pin = answer;
        entry.vouched = self.runtime.now();
        entry.confirmed = true;
    }

    /// Adopts a peer's pin if it outranks the known one, and returns the winning pin. With
    /// `to_keep`, this node also writes it to the store.
    pub(crate) fn adopt_from_peer(&self, room: RoomKey, heard: RoomPin, to_keep: bool) -> RoomPin {
        self.update(room, heard, !to_keep, |known, heard| {
            if *known == heard {
                MergeOutcome::Yields {
                    to: heard,
                    confirmed: !to_keep,
                }
            } else {
                MergeOutcome::of(known, heard, !to_keep)
            }
        })
    }

    /// Places a room without the store: keeps a known pin, or else uses the proposal. Returns the
    /// winning pin and whether it is new.
    pub(crate) fn decide(
        &self,
        room: RoomKey,
        proposal: UpstreamName,
        replace: Option<&UpstreamName>,
        token: SessionToken,
    ) -> (RoomPin, bool) {
        let mut decided = true;
        let fresh = RoomPin {
            upstream: proposal,
            version: VERSION_PROVISIONAL,
            token,
        };

        let pin = self.update(room, fresh, false, |known, fresh| {
            decided = Some(&known.upstream) == replace;
            let version = known.version.saturating_add(1);
            if decided {
                MergeOutcome::Yields {
                    to: RoomPin { version, ..fresh },
                    confirmed: false,
                }
            } else {
                MergeOutcome::Stands
            }
        });
        (pin, decided)
    }

    /// Records a live tunnel of the room to this upstream. Returns whether the tunnel contradicts
    /// the pin; the proxy is then notified of the room's upstream again.
    pub(crate) fn touch_live(
        &self,
        room: RoomKey,
        upstream: &UpstreamName,
        token: SessionToken,
    ) -> bool {
        let (pin, _) = self.decide(room, upstream.clone(), None, token);
        let stray = pin.upstream != *upstream;
        if stray {
            self.emit(PinEvent::Changed {
                room,
                upstream: pin.upstream,
            });
            return stray;
        }

        let now = self.runtime.now();
        let mut shard = self.shard(room);
        if let Some(entry) = shard.rooms.get_mut(&room) {
            entry.touched = now;
            entry.live = Some(now);
            let first = !std::mem::replace(&mut entry.proven, true);
            // Write the first proof immediately, because the room still has the short TTL in the
            // store.
            if self.should_report_use(entry, now) || first {
                shard.note_use(room);
            }
        }

        stray
    }

    /// The only function that changes a room's entry. An unknown room gets the candidate; otherwise
    /// `against` compares the candidate with the known pin. `confirmed` means that the store has
    /// the candidate.
    ///
    /// Only a change of a known placement emits an event. An unknown room should have no tunnels
    /// elsewhere, and [`PinTable::touch_live`] finds any that exist.
    fn update(
        &self,
        room: RoomKey,
        candidate: RoomPin,
        confirmed: bool,
        against: impl FnOnce(&RoomPin, RoomPin) -> MergeOutcome,
    ) -> RoomPin {
        let now = self.runtime.now();
        let mut shard = self.shard(room);

        if let Some(known) = shard.rooms.get_mut(&room) {
            if self.alive(known, now) {
                known.touched = now;
                let (pin, confirmed) = match against(&known.pin, candidate) {
                    MergeOutcome::Yields { to, confirmed } => (to, confirmed),
                    MergeOutcome::Stands => return known.pin.clone(),
                    MergeOutcome::Insists => {
                        let pin = known.pin.clone();
                        shard.note_use(room);
                        return pin;
                    }
                };

                if known.pin.upstream != pin.upstream {
                    self.emit(PinEvent::Changed {
                        room,
                        upstream: pin.upstream.clone(),
                    });
                }

                known.pin = pin.clone();
                known.vouched = now;
                known.confirmed = confirmed;
                if !confirmed {
                    shard.note_use(room);
                }
                return pin;
            }
            shard.remove(&room);
        } else if shard.rooms.len() >= self.shard_max {
            self.evict(&mut shard, now);
        }

        let entry = Entry {
            pin: candidate.clone(),
            vouched: now,
            touched: now,
            noted: now,
            live: None,
            proven: false,
            confirmed,
        };
        shard.rooms.insert(room, entry);
        if !confirmed {
            shard.note_use(room);
        }
        candidate
    }

    /// Evicts one room from a sample. Prefers unproven rooms, then rooms that the store has (they
    /// only cost a lookup), then the least recently used. Rooms with a live tunnel of this node are
    /// never evicted; the number of tunnels bounds them.
    fn evict(&self, shard: &mut Shard, now: RuntimeInstant) {
        let idle = shard
            .rooms
            .iter()
            .filter(|(_, entry)| !entry.is_live(now))
            .take(EVICTION_SAMPLE);
        let first = idle.min_by_key(|(_, entry)| (entry.proven, !entry.confirmed, entry.touched));
        if let Some(room) = first.map(|(room, _)| *room) {
            shard.remove(&room);
            metrics::counter!("twinsite_sessions_evicted_pins_total").increment(1);
            self.emit(PinEvent::Removed { room });
        }
    }

    /// Marks an upstream as lost. Pins that point to it must be confirmed again before their next
    /// use.
    pub(crate) fn upstream_lost(&self, upstream: &UpstreamName) {
        self.lost
            .write()
            .insert(upstream.clone(), self.runtime.now());
    }

    /// Takes all pins that were used since the last call.
    pub(crate) fn take_dirty(&self) -> DirtyPins {
        let now = self.runtime.now();
        let mut taken = DirtyPins::default();
        for shard in &self.shards {
            let mut shard = shard.lock();
            for room in std::mem::take(&mut shard.dirty) {
                if let Some(entry) = shard
                    .rooms
                    .get(&room)
                    .filter(|entry| self.alive(entry, now))
                {
                    let list = if entry.proven {
                        &mut taken.proven
                    } else {
                        &mut taken.unproven
                    };
                    list.push(PinUpdate {
                        room,
                        pin: entry.pin.clone(),
                    });
                }
            }
        }
        taken
    }

    /// Takes the pins used here since the last call, for gossip.
    pub(crate) fn take_for_gossip(&self) -> Vec<PinUpdate> {
        let now = self.runtime.now();
        let mut taken = Vec::new();
        for shard in &self.shards {
            let mut shard = shard.lock();
            for room in std::mem::take(&mut shard.unspread) {
                if let Some(entry) = shard
                    .rooms
                    .get(&room)
                    .filter(|entry| self.alive(entry, now))
                {
                    taken.push(PinUpdate {
                        room,
                        pin: entry.pin.clone(),
                    });
                }
            }
        }
        taken
    }

    /// Marks pins as dirty again after a failed write.
    pub(crate) fn mark_dirty(&self, updates: &[PinUpdate]) {
        for update in updates {
            let mut shard = self.shard(update.room);
            if shard.rooms.contains_key(&update.room) {
                shard.dirty.insert(update.room);
            }
        }
    }

    /// Marks every pin as dirty, because the store may have lost them.
    pub(crate) fn mark_all_dirty(&self) {
        for shard in &self.shards {
            let Shard { rooms, dirty, .. } = &mut *shard.lock();
            dirty.extend(rooms.keys());
        }
    }

    /// Removes rooms that were unused for their TTL.
    pub(crate) fn sweep(&self) {
        let now = self.runtime.now();
        // Drop losses older than the TTL: pins last confirmed before then leave memory now.
        self.lost
            .write()
            .retain(|_, at| now.since(*at) <= self.limits.ttl);

        for shard in &self.shards {
            let Shard {
                rooms,
                dirty,
                unspread,
            } = &mut *shard.lock();
            let over = rooms
                .iter()
                .filter(|(_, entry)| !self.alive(entry, now))
                .map(|(room, _)| *room);

            // Emit events in sorted order, because the hash order differs between processes.
            for room in over.collect::<BTreeSet<_>>() {
                rooms.remove(&room);
                dirty.remove(&room);
                unspread.remove(&room);
                self.emit(PinEvent::Removed { room });
            }
        }
    }

    /// All live pins.
    pub(crate) fn snapshot(&self) -> Vec<PinUpdate> {
        let now = self.runtime.now();
        let mut all = Vec::new();
        for shard in &self.shards {
            let shard = shard.lock();
            let alive = shard
                .rooms
                .iter()
                .filter(|(_, entry)| self.alive(entry, now));
            all.extend(alive.map(|(room, entry)| PinUpdate {
                room: *room,
                pin: entry.pin.clone(),
            }));
        }

        // Sort, because the hash order differs between processes.
        all.sort_unstable_by_key(|update| update.room);
        all
    }

    pub(crate) fn len(&self) -> usize {
        self.shards
            .iter()
            .map(|shard| shard.lock().rooms.len())
            .sum()
    }
}
