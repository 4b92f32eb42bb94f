//! Tracks this node's tunnels by room. Requests for a known room on a healthy upstream never touch this table.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::Notify;
use twinsite_model::{RoomKey, UpstreamName};

/// Reasons for closing a room's tunnels so that its clients reconnect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leave {
    /// The room was assigned to another upstream.
    RoomMoved,
    /// The instance announces a new media address, and connected clients would keep the old one.
    AnnouncedChanged,
}

/// A one-shot signal that closes one tunnel.
#[derive(Debug, Default)]
pub(crate) struct Farewell {
    why: OnceLock<Leave>,
    told: Notify,
    /// Whether the client has closed its side. A hung upstream never closes the other one.
    pub(crate) client_left: AtomicBool,
}

impl Farewell {
    fn say(&self, why: Leave) {
        if self.why.set(why).is_ok() {
            self.told.notify_one();
        }
    }

    /// Waits for the signal. Only the tunnel itself may call this.
    pub(crate) async fn heard(&self) -> Leave {
        loop {
            if let Some(why) = self.why.get() {
                return *why;
            }
            self.told.notified().await;
        }
    }
}

/// A snapshot of a room's tunnels. It excludes tunnels that open later.
#[derive(Debug)]
pub struct RoomTunnels(Vec<Arc<Farewell>>);

impl RoomTunnels {
    /// Closes the tunnels at the transport level. Clients treat that as a network failure and reconnect.
    pub fn end(self) {
        for tunnel in self.0 {
            tunnel.say(Leave::AnnouncedChanged);
        }
    }
}

/// Tunnels by room, so that a change to a room visits only its own tunnels.
#[derive(Debug, Default)]
pub(crate) struct LiveRooms {
    rooms: Mutex<BTreeMap<RoomKey, BTreeMap<u64, InRoom>>>,
    next: AtomicU64,
}

#[derive(Debug)]
struct InRoom {
    upstream: UpstreamName,
    farewell: Arc<Farewell>,
}

/// Registers a tunnel in its room until dropped.
pub(crate) struct LiveRoom {
    all: Arc<LiveRooms>,
    room: RoomKey,
    number: u64,
    /// The signal that closes the tunnel.
    pub(crate) farewell: Arc<Farewell>,
}

impl LiveRooms {
    pub(crate) fn note(self: &Arc<Self>, room: RoomKey, upstream: &UpstreamName) -> LiveRoom {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let farewell = Arc::<Farewell>::default();
        let tunnel = InRoom { upstream: upstream.clone(), farewell: Arc::clone(&farewell) };
        self.rooms().entry(room).or_default().insert(number, tunnel);
        LiveRoom { all: Arc::clone(self), room, number, farewell }
    }

    /// Every tunnel's room and upstream.
    pub(crate) fn all(&self) -> Vec<(RoomKey, UpstreamName)> {
        let rooms = self.rooms();
        let tunnels = rooms.iter().flat_map(|(room, tunnels)| tunnels.values().map(|tunnel| (*room, tunnel)));
        tunnels.map(|(room, tunnel)| (room, tunnel.upstream.clone())).collect()
    }

    /// The upstream of the room's newest tunnel that still has a client.
    pub(crate) fn upstream_of(&self, room: RoomKey) -> Option<UpstreamName> {
        let in_use = |tunnel: &&InRoom| {
            tunnel.farewell.why.get().is_none() && !tunnel.farewell.client_left.load(Ordering::Relaxed)
        };
        Some(self.rooms().get(&room)?.values().rfind(in_use)?.upstream.clone())
    }

    /// Closes the room's tunnels to upstreams other than `to`.
    pub(crate) fn moved(&self, room: RoomKey, to: &UpstreamName) {
        let rooms = self.rooms();
        let tunnels = rooms.get(&room).into_iter().flat_map(BTreeMap::values);
        for tunnel in tunnels.filter(|tunnel| tunnel.upstream != *to) {
            tunnel.farewell.say(Leave::RoomMoved);
        }
    }

    /// Returns the current tunnels to an upstream, grouped by room.
    pub(crate) fn at(&self, upstream: &UpstreamName) -> Vec<RoomTunnels> {
        let rooms = self.rooms();
        let there = rooms.values().map(|tunnels| {
            let there = tunnels.values().filter(|tunnel| tunnel.upstream == *upstream);
            there.map(|tunnel| Arc::clone(&tunnel.farewell)).collect::<Vec<_>>()
        });
        there.filter(|tunnels| !tunnels.is_empty()).map(RoomTunnels).collect()
    }

    fn rooms(&self) -> MutexGuard<'_, BTreeMap<RoomKey, BTreeMap<u64, InRoom>>> {
        self.rooms.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for LiveRoom {
    fn drop(&mut self) {
        let mut rooms = self.all.rooms();
        if let Some(tunnels) = rooms.get_mut(&self.room) {
            tunnels.remove(&self.number);
            if tunnels.is_empty() {
                rooms.remove(&self.room);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_room_that_moves_ends_its_own_tunnels_to_elsewhere_and_no_others() {
        let name = |name: &str| UpstreamName::new(name).unwrap();
        let (here, there) = (name("here"), name("there"));
        let (room, other) = (RoomKey([1; 16]), RoomKey([2; 16]));
        let rooms = Arc::new(LiveRooms::default());
        let (left, met, apart) =
            (rooms.note(room, &here), rooms.note(room, &there), rooms.note(other, &here));
        rooms.moved(room, &there);
        let told = |tunnel: &LiveRoom| tunnel.farewell.why.get().copied();
        assert_eq!([&left, &met, &apart].map(told), [Some(Leave::RoomMoved), None, None]);
        drop(left);
        assert_eq!(rooms.all(), [(room, there), (other, here)]);
        drop((met, apart));
        assert!(rooms.rooms().is_empty(), "a room without tunnels takes no memory");
    }

    #[tokio::test]
    async fn who_comes_after_a_change_of_address_stays() {
        let name = |name: &str| UpstreamName::new(name).unwrap();
        let (changed, other) = (name("changed"), name("other"));
        let (one, two) = (RoomKey([1; 16]), RoomKey([2; 16]));
        let rooms = Arc::new(LiveRooms::default());
        let before = [rooms.note(one, &changed), rooms.note(one, &changed), rooms.note(two, &changed)];
        let elsewhere = rooms.note(two, &other);
        let concerned = rooms.at(&changed);
        assert_eq!(concerned.len(), 2, "room by room");
        let after = rooms.note(one, &changed);
        concerned.into_iter().for_each(RoomTunnels::end);
        for tunnel in &before {
            assert_eq!(tunnel.farewell.heard().await, Leave::AnnouncedChanged);
        }
        assert!([&elsewhere, &after].iter().all(|tunnel| tunnel.farewell.why.get().is_none()));
    }
}
