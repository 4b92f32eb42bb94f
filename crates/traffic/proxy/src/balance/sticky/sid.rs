//! Socket.IO sessions by `sid`. A node learns them from handshake responses, and asks its peers for
//! unknown ones.

use crate::balance::rooms::RoomDirectory;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Semaphore;
use twinsite_model::{ClusterName, RoomKey, UpstreamName};

/// Minimum number of recently used sessions that a node remembers. The maximum is twice as many.
const SESSIONS_KEPT: usize = 50_000;
/// Maximum number of concurrent lookups at the peers. Any client can invent a `sid`.
const LOOKUPS_MAX: usize = 64;
/// Number of bytes at the start of a handshake response that are searched.
const SEARCH_BYTES: usize = 512;

/// Key of a session. A `sid` is a secret, so only its hash is stored and sent to peers.
pub(super) fn key(cluster: &ClusterName, sid: &str) -> RoomKey {
    RoomKey::of(cluster, &format!("\0sid\0{sid}"))
}

/// The upstream of each session.
#[derive(Debug)]
pub(crate) struct SidTable {
    /// The current generation, and the one before it.
    generations: Mutex<[HashMap<RoomKey, UpstreamName>; 2]>,
    lookups: Semaphore,
}

impl Default for SidTable {
    fn default() -> Self {
        Self {
            generations: Mutex::default(),
            lookups: Semaphore::new(LOOKUPS_MAX),
        }
    }
}

impl SidTable {
    fn generations(&self) -> MutexGuard<'_, [HashMap<RoomKey, UpstreamName>; 2]> {
        self.generations.lock()
    }

    fn insert(&self, key: RoomKey, upstream: UpstreamName) {
        let [current, previous] = &mut *self.generations();
        if current.len() >= SESSIONS_KEPT {
            *previous = std::mem::take(current);
        }
        current.insert(key, upstream);
    }

    /// The upstream of a session that this node knows.
    pub(crate) fn get(&self, key: RoomKey) -> Option<UpstreamName> {
        self.generations()
            .iter()
            .find_map(|sessions| sessions.get(&key))
            .cloned()
    }

    /// The upstream of a session that this node or a peer knows. Counts as use of the session.
    pub(super) async fn find(
        &self,
        key: RoomKey,
        rooms: &dyn RoomDirectory,
    ) -> Option<UpstreamName> {
        let upstream = if let Some(upstream) = self.get(key) {
            upstream
        } else {
            let _permit = self.lookups.try_acquire().ok()?;
            rooms.find_at_peers(key).await?
        };
        self.insert(key, upstream.clone());
        Some(upstream)
    }
}

/// Reads the `sid` from a handshake response before the client receives it.
pub(crate) struct SidRecorder {
    table: Arc<SidTable>,
    cluster: ClusterName,
    upstream: UpstreamName,
    start: Vec<u8>,
}

impl SidRecorder {
    pub(super) fn new(table: Arc<SidTable>, cluster: ClusterName, upstream: UpstreamName) -> Self {
        Self {
            table,
            cluster,
            upstream,
            start: Vec::new(),
        }
    }

    /// Takes the next part of the body. Returns whether the search is over.
    pub(crate) fn read(&mut self, data: &[u8]) -> bool {
        self.start
            .extend_from_slice(&data[..data.len().min(SEARCH_BYTES - self.start.len())]);
        let text = String::from_utf8_lossy(&self.start);
        let Some(sid) = find_sid(&text) else {
            return self.start.len() == SEARCH_BYTES;
        };
        self.table
            .insert(key(&self.cluster, sid), self.upstream.clone());
        true
    }
}

/// The `sid` of an open packet. The framing in front of its JSON differs between protocol versions.
fn find_sid(text: &str) -> Option<&str> {
    let value = text
        .split_once("\"sid\"")?
        .1
        .trim_start()
        .strip_prefix(':')?;
    Some(value.trim_start().strip_prefix('"')?.split_once('"')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Open packets of Socket.IO 4, and of version 2 as text and as binary.
    const PACKETS: [&[u8]; 3] = [
        b"0{\"sid\":\"a-1\",\"upgrades\":[]}",
        b"96:0{\"sid\": \"a-1\"}2:40",
        b"\x00\x09\x06\xff0{\"sid\":\"a-1\"}",
    ];

    fn recorded(body: &[u8], part_bytes: usize) -> Vec<RoomKey> {
        let table = Arc::<SidTable>::default();
        let mut recorder = SidRecorder::new(
            Arc::clone(&table),
            "test".parse().unwrap(),
            "one".parse().unwrap(),
        );
        let _over = body.chunks(part_bytes).any(|part| recorder.read(part));
        table.generations()[0].keys().copied().collect()
    }

    #[test]
    fn every_framing_yields_the_sid() {
        for packet in PACKETS {
            assert_eq!(recorded(packet, 3), [key(&"test".parse().unwrap(), "a-1")]);
        }
    }

    #[test]
    fn the_table_forgets_the_oldest_sessions() {
        let table = SidTable::default();
        let upstream = UpstreamName::new("one").unwrap();
        let key = |number: usize| RoomKey((number as u128).to_le_bytes());
        (0..=2 * SESSIONS_KEPT).for_each(|number| table.insert(key(number), upstream.clone()));
        assert_eq!(
            [table.get(key(0)), table.get(key(SESSIONS_KEPT))],
            [None, Some(upstream)]
        );
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// The result does not depend on how the body is split.
        #[test]
        fn fuzz_handshake_response(
            body in twinsite_fuzz::mutated(PACKETS.map(Vec::from).into()),
            part in 1_usize..40,
        ) {
            proptest::prop_assert_eq!(recorded(&body, part), recorded(&body, usize::MAX));
        }
    }
}
