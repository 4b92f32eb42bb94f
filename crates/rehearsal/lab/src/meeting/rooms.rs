//! The participants of each room. All collections are bounded, and a slow reader never blocks the
//! others.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Utf8Bytes;
use twinsite_model::{ClusterName, RoomKey};

/// Rooms that one instance holds at most.
pub const ROOMS_MAX: usize = 10_000;
/// Participants that one room holds at most.
pub const PEERS_PER_ROOM_MAX: usize = 500;
/// Maximum number of queued messages per participant. A slower participant is disconnected.
pub(super) const QUEUE_MAX: usize = 256;

/// Identifies one connection of a participant. A participant that reconnects gets a new ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConnectionId(u64);

#[derive(Debug)]
struct Peer {
    id: String,
    outbox: mpsc::Sender<Utf8Bytes>,
}

#[derive(Debug, Default)]
struct RoomTable {
    next_connection: u64,
    rooms: BTreeMap<String, BTreeMap<ConnectionId, Peer>>,
}

/// All rooms of an instance.
#[derive(Debug, Default)]
pub(super) struct Rooms(Mutex<RoomTable>);

/// The limit that prevents a participant from joining.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CapacityError {
    /// The instance has the maximum number of rooms.
    Rooms,
    /// The room has the maximum number of participants.
    Peers,
}

#[derive(Debug)]
pub(super) struct RoomMembership {
    pub(super) connection: ConnectionId,
    pub(super) inbox: mpsc::Receiver<Utf8Bytes>,
    /// The participants that were already in the room.
    pub(super) others: Vec<String>,
}

impl Rooms {
    fn lock(&self) -> parking_lot::MutexGuard<'_, RoomTable> {
        // Every change below is a single insertion or removal, so a poisoned map is still
        // consistent.
        self.0.lock()
    }

    /// Adds a participant to a room. The first participant creates the room.
    ///
    /// As in edumeet 3, the new connection ends the participant's earlier one.
    pub(super) fn enter(&self, room: &str, peer: &str) -> Result<RoomMembership, CapacityError> {
        let mut inner = self.lock();
        if inner.rooms.len() >= ROOMS_MAX && !inner.rooms.contains_key(room) {
            return Err(CapacityError::Rooms);
        }

        let connection = ConnectionId(inner.next_connection);
        inner.next_connection += 1;
        let peers = inner.rooms.entry(room.to_owned()).or_default();
        peers.retain(|_, other| other.id != peer);
        if peers.len() >= PEERS_PER_ROOM_MAX {
            return Err(CapacityError::Peers);
        }

        let others = peers.values().map(|other| other.id.clone()).collect();
        let (outbox, inbox) = mpsc::channel(QUEUE_MAX);
        peers.insert(
            connection,
            Peer {
                id: peer.to_owned(),
                outbox,
            },
        );
        Ok(RoomMembership {
            connection,
            inbox,
            others,
        })
    }

    /// Sends a message to all participants of the room. A participant whose queue is full is
    /// removed, which closes its connection. It can reconnect, whereas waiting for it would stall
    /// the whole room.
    pub(super) fn broadcast(&self, room: &str, message: &Utf8Bytes) {
        if let Some(peers) = self.lock().rooms.get_mut(room) {
            peers.retain(|_, peer| peer.outbox.try_send(message.clone()).is_ok());
        }
    }

    /// Removes a participant. The room is removed with its last participant.
    pub(super) fn leave(&self, room: &str, connection: ConnectionId) {
        let mut inner = self.lock();
        if let Some(peers) = inner.rooms.get_mut(room) {
            peers.remove(&connection);
            if peers.is_empty() {
                inner.rooms.remove(room);
            }
        }
    }

    /// Whether a participant is in any room.
    pub(super) fn has_peer(&self, id: &str) -> bool {
        self.lock()
            .rooms
            .values()
            .flat_map(BTreeMap::values)
            .any(|peer| peer.id == id)
    }

    /// How many rooms and participants there are.
    pub(super) fn counts(&self) -> (usize, usize) {
        let inner = self.lock();
        (
            inner.rooms.len(),
            inner.rooms.values().map(BTreeMap::len).sum(),
        )
    }

    /// Each room's key with the number of its participants.
    pub(super) fn by_key(&self, domain: &ClusterName) -> Vec<(RoomKey, usize)> {
        let inner = self.lock();
        inner
            .rooms
            .iter()
            .map(|(room, peers)| (RoomKey::of(domain, room), peers.len()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_room_exists_while_it_has_participants() {
        let rooms = Rooms::default();
        let anna = rooms.enter("board", "anna").unwrap();
        let bert = rooms.enter("board", "bert").unwrap();
        assert_eq!(bert.others, ["anna"]);
        assert_eq!(rooms.counts(), (1, 2));
        rooms.leave("board", anna.connection);
        rooms.leave("board", bert.connection);
        assert_eq!(rooms.counts(), (0, 0));
    }

    #[test]
    fn a_new_connection_replaces_that_of_the_same_participant() {
        let rooms = Rooms::default();
        let earlier = rooms.enter("board", "anna").unwrap();
        let _bert = rooms.enter("board", "bert").unwrap();

        let later = rooms.enter("board", "anna").unwrap();
        assert!(earlier.inbox.is_closed());
        assert_eq!(later.others, ["bert"]);

        rooms.leave("board", earlier.connection);
        assert_eq!(rooms.counts(), (1, 2));
    }

    #[test]
    fn only_the_slow_reader_is_removed_from_the_room() {
        let rooms = Rooms::default();
        let mut quick = rooms.enter("board", "quick").unwrap();
        let _slow = rooms.enter("board", "slow").unwrap();
        for n in 0..=QUEUE_MAX {
            rooms.broadcast("board", &Utf8Bytes::from(n.to_string()));
            assert_eq!(quick.inbox.try_recv().unwrap().as_str(), n.to_string());
        }
        assert_eq!(rooms.counts(), (1, 1));
    }

    #[test]
    fn a_room_has_a_bound() {
        let rooms = Rooms::default();
        let connections: Vec<_> = (0..PEERS_PER_ROOM_MAX)
            .map(|n| rooms.enter("board", &n.to_string()).unwrap())
            .collect();
        assert_eq!(
            rooms.enter("board", "one-more").unwrap_err(),
            CapacityError::Peers
        );
        rooms.leave("board", connections[0].connection);
        assert!(rooms.enter("board", "one-more").is_ok());
    }
}
