//! Tracks this node's tunnels by room. Requests for a known room on a healthy upstream never touch
//! this table.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::sync::Notify;
use twinsite_model::{RoomKey, UpstreamName};

/// Reasons for closing a room's tunnels so that its clients reconnect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// The room was assigned to another upstream.
    RoomMoved,
    /// The instance announces a new media address, and connected clients would keep the old one.
    AnnouncedChanged,
    /// The client's forwarded media has not followed a move.
    MediaStranded,
}

/// A one-shot signal that closes one tunnel.
#[derive(Debug, Default)]
pub(crate) struct CloseSignal {
    why: OnceLock<CloseReason>,
    notify: Notify,
    /// Whether the client has closed its side. A hung upstream never closes the other one.
    pub(crate) client_left: AtomicBool,
}

impl CloseSignal {
    fn send(&self, why: CloseReason) {
        if self.why.set(why).is_ok() {
            self.notify.notify_one();
        }
    }

    pub(crate) fn is_sent(&self) -> bool {
        self.why.get().is_some()
    }

    /// Waits for the signal. Only the tunnel itself may call this.
    pub(crate) async fn wait(&self) -> CloseReason {
        loop {
            if let Some(why) = self.why.get() {
                return *why;
            }
            self.notify.notified().await;
        }
    }
}

/// A snapshot of a room's tunnels. It excludes tunnels that open later.
#[derive(Debug)]
pub struct RoomTunnels(Vec<(Instant, Arc<CloseSignal>)>);

impl RoomTunnels {
    /// Keeps the tunnels that opened before this time; `None` if there are none.
    pub fn opened_before(mut self, time: Instant) -> Option<Self> {
        self.0.retain(|(opened, _)| *opened < time);
        (!self.0.is_empty()).then_some(self)
    }

    /// Closes the tunnels at the transport level. Clients treat that as a network failure and
    /// reconnect.
    pub fn end(self) {
        for (_, tunnel) in self.0 {
            tunnel.send(CloseReason::AnnouncedChanged);
        }
    }
}

#[derive(Debug, Clone)]
pub struct RoomTunnel {
    pub upstream: UpstreamName,
    /// `None` for the tunnel of a former process.
    pub client: Option<IpAddr>,
    pub opened: Instant,
    close_signal: Arc<CloseSignal>,
}

impl RoomTunnel {
    /// Makes the client reconnect, because its media is lost.
    pub fn end_stranded(&self) {
        self.close_signal.send(CloseReason::MediaStranded);
    }
}

/// Tunnels by room, so that a change to a room visits only its own tunnels.
#[derive(Debug, Default)]
pub(crate) struct LiveRooms {
    rooms: Mutex<BTreeMap<RoomKey, BTreeMap<u64, RoomTunnel>>>,
    next: AtomicU64,
}

/// Registers a tunnel in its room until dropped.
pub(crate) struct LiveRoom {
    all: Arc<LiveRooms>,
    room: RoomKey,
    number: u64,
    pub(crate) close_signal: Arc<CloseSignal>,
}

impl LiveRooms {
    pub(crate) fn register(
        self: &Arc<Self>,
        room: RoomKey,
        upstream: &UpstreamName,
        client: Option<IpAddr>,
    ) -> LiveRoom {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let close_signal = Arc::<CloseSignal>::default();
        let tunnel = RoomTunnel {
            client,
            opened: Instant::now(),
            upstream: upstream.clone(),
            close_signal: Arc::clone(&close_signal),
        };
        self.rooms().entry(room).or_default().insert(number, tunnel);
        LiveRoom {
            all: Arc::clone(self),
            room,
            number,
            close_signal,
        }
    }

    /// Every tunnel's room and upstream.
    pub(crate) fn all(&self) -> Vec<(RoomKey, UpstreamName)> {
        let rooms = self.rooms();
        let tunnels = rooms
            .iter()
            .flat_map(|(room, tunnels)| tunnels.values().map(|tunnel| (*room, tunnel)));
        tunnels
            .map(|(room, tunnel)| (room, tunnel.upstream.clone()))
            .collect()
    }

    pub(crate) fn tunnels(&self) -> Vec<RoomTunnel> {
        self.rooms()
            .values()
            .flat_map(BTreeMap::values)
            .cloned()
            .collect()
    }

    /// The upstream of the room's newest tunnel that still has a client.
    pub(crate) fn upstream_of(&self, room: RoomKey) -> Option<UpstreamName> {
        let in_use = |tunnel: &&RoomTunnel| {
            !tunnel.close_signal.is_sent()
                && !tunnel.close_signal.client_left.load(Ordering::Relaxed)
        };
        Some(
            self.rooms()
                .get(&room)?
                .values()
                .rfind(in_use)?
                .upstream
                .clone(),
        )
    }

    /// Closes the room's tunnels to upstreams other than `to`.
    pub(crate) fn moved(&self, room: RoomKey, to: &UpstreamName) {
        self.close(room, |upstream| upstream != to);
    }

    /// Closes the room's tunnels to the selected upstreams.
    pub(crate) fn close(&self, room: RoomKey, is_wrong: impl Fn(&UpstreamName) -> bool) {
        let rooms = self.rooms();
        let tunnels = rooms.get(&room).into_iter().flat_map(BTreeMap::values);
        for tunnel in tunnels.filter(|tunnel| is_wrong(&tunnel.upstream)) {
            tunnel.close_signal.send(CloseReason::RoomMoved);
        }
    }

    /// Returns the current tunnels to an upstream, grouped by room.
    pub(crate) fn at(&self, upstream: &UpstreamName) -> Vec<RoomTunnels> {
        let rooms = self.rooms();
        let there = rooms.values().map(|tunnels| {
            let there = tunnels
                .values()
                .filter(|tunnel| tunnel.upstream == *upstream);
            there
                .map(|tunnel| (tunnel.opened, Arc::clone(&tunnel.close_signal)))
                .collect::<Vec<_>>()
        });
        there
            .filter(|tunnels| !tunnels.is_empty())
            .map(RoomTunnels)
            .collect()
    }

    fn rooms(&self) -> MutexGuard<'_, BTreeMap<RoomKey, BTreeMap<u64, RoomTunnel>>> {
        self.rooms.lock()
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
    fn a_move_closes_only_that_rooms_misplaced_tunnels() {
        let name = |name: &str| UpstreamName::new(name).unwrap();
        let here = name("here");
        let there = name("there");
        let room = RoomKey([1; 16]);
        let other = RoomKey([2; 16]);
        let rooms = Arc::new(LiveRooms::default());
        let left = rooms.register(room, &here, None);
        let met = rooms.register(room, &there, None);
        let apart = rooms.register(other, &here, None);
        rooms.moved(room, &there);

        let close_reason = |tunnel: &LiveRoom| tunnel.close_signal.why.get().copied();
        assert_eq!(
            [&left, &met, &apart].map(close_reason),
            [Some(CloseReason::RoomMoved), None, None]
        );

        drop(left);
        assert_eq!(rooms.all(), [(room, there), (other, here)]);
        drop((met, apart));
        assert!(
            rooms.rooms().is_empty(),
            "a room without tunnels takes no memory"
        );
    }

    #[tokio::test]
    async fn tunnels_opened_after_an_address_change_stay() {
        let name = |name: &str| UpstreamName::new(name).unwrap();
        let changed = name("changed");
        let other = name("other");
        let one = RoomKey([1; 16]);
        let two = RoomKey([2; 16]);
        let rooms = Arc::new(LiveRooms::default());
        let before = [
            rooms.register(one, &changed, None),
            rooms.register(one, &changed, None),
            rooms.register(two, &changed, None),
        ];
        let elsewhere = rooms.register(two, &other, None);
        let concerned = rooms.at(&changed);
        assert_eq!(concerned.len(), 2, "room by room");

        let after = rooms.register(one, &changed, None);
        concerned.into_iter().for_each(RoomTunnels::end);
        for tunnel in &before {
            assert_eq!(
                tunnel.close_signal.wait().await,
                CloseReason::AnnouncedChanged
            );
        }

        assert!(
            [&elsewhere, &after]
                .iter()
                .all(|tunnel| tunnel.close_signal.why.get().is_none())
        );
    }
}
