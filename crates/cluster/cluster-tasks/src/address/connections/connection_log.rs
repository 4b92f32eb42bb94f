//! The connection log of one address and token, and its replica on a peer. The log is a set of
//! connections with a history of changes. This module is pure and does no I/O.
//!
//! Every change has a sequence number. A peer reports the last number that it has. It then receives
//! the later changes, or a full snapshot if those are no longer kept. Lost messages are therefore
//! sent again, and duplicate or late ones are ignored. Changes carry a checksum of all connections,
//! and a replica with a different checksum is reset.
//!
//! The owner of a floating IP logs its clients' connections, so that the next owner can reset them
//! after a failover.

use std::collections::{BTreeSet, VecDeque};
use std::hash::Hasher;
use std::ops::Bound;
use twinsite_floating_ip::ConnectionTuple;
use xxhash_rust::xxh64::Xxh64;

/// Maximum number of connections in a log. New connections are left out above it, because the older
/// ones are the long-lived tunnels, such as `WebSocket` connections.
pub(super) const ROLL_MAX: usize = 100_000;
/// Number of changes kept. A peer that lags further receives a snapshot.
const CHANGES_KEPT: usize = 32_768;
/// Maximum number of connections per message. Each takes about twenty bytes.
pub const PIECE_MAX: usize = 2_048;

/// Payload of one replication message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SyncChunk {
    /// Changes to connections, in order.
    Changes {
        /// Number of the change that precedes these; zero if there is none.
        from: u64,
        /// Each connection, and whether it was opened or closed.
        changes: Vec<(ConnectionTuple, bool)>,
        /// Checksum of all connections after these changes.
        sum: u64,
    },
    /// One part of a snapshot.
    Part {
        /// Number of the last change when the snapshot began. Replication continues from there
        /// after the last part.
        at: u64,
        /// Index of this part, starting at zero.
        number: u32,
        /// Open connections.
        connections: Vec<ConnectionTuple>,
        /// Number of the last change when this part was read.
        until: u64,
        /// Whether this is the last part.
        last: bool,
    },
}

/// A set of connections with its checksum.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ConnectionSet {
    connections: BTreeSet<ConnectionTuple>,
    sum: u64,
}

impl ConnectionSet {
    /// Adds or removes a connection. Returns whether the set changed.
    fn set(&mut self, connection: ConnectionTuple, is_open: bool) -> bool {
        let changed = if is_open {
            self.connections.insert(connection)
        } else {
            self.connections.remove(&connection)
        };
        if changed {
            let one = digest(&connection);
            self.sum = if is_open {
                self.sum.wrapping_add(one)
            } else {
                self.sum.wrapping_sub(one)
            };
        }
        changed
    }
}

/// Hashes a connection. The result must be the same on every node and in every version.
fn digest(connection: &ConnectionTuple) -> u64 {
    let mut hasher = Xxh64::new(0);
    match connection.client {
        std::net::IpAddr::V4(client) => hasher.write(&client.octets()),
        std::net::IpAddr::V6(client) => hasher.write(&client.octets()),
    }
    hasher.write(&connection.client_port.to_be_bytes());
    hasher.write(&connection.port.to_be_bytes());
    hasher.finish()
}

/// Limits on the retained changes and on the connections per message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) changes: usize,
    pub(super) piece: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            changes: CHANGES_KEPT,
            piece: PIECE_MAX,
        }
    }
}

/// The owner's connection log.
#[derive(Debug, Default)]
pub(super) struct ConnectionLog {
    pub(super) limits: Limits,
    open: ConnectionSet,
    /// The number of the last change.
    number: u64,
    /// The most recent changes, each with the checksum after it.
    changes: VecDeque<(ConnectionTuple, bool, u64)>,
}

impl ConnectionLog {
    /// Records that a connection opened or closed. Returns false if the log is full.
    pub(super) fn record(&mut self, connection: ConnectionTuple, is_open: bool) -> bool {
        if is_open
            && self.open.connections.len() >= ROLL_MAX
            && !self.open.connections.contains(&connection)
        {
            return false;
        }

        if self.open.set(connection, is_open) {
            self.number += 1;
            self.changes.push_back((connection, is_open, self.open.sum));
            if self.changes.len() > self.limits.changes {
                self.changes.pop_front();
            }
        }

        true
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = ConnectionTuple> {
        self.open.connections.iter().copied()
    }

    pub(super) fn len(&self) -> usize {
        self.open.connections.len()
    }

    /// Returns the next batch of changes after `from`, or `None` if they are no longer kept.
    fn changes_after(&self, from: u64) -> Option<SyncChunk> {
        let behind = usize::try_from(self.number.checked_sub(from)?).ok()?;
        let skipped = self.changes.len().checked_sub(behind)?;
        let next: Vec<_> = self
            .changes
            .range(skipped..)
            .take(self.limits.piece)
            .collect();
        let sum = next.last().map_or(self.open.sum, |(.., sum)| *sum);
        let changes = next
            .into_iter()
            .map(|(connection, is_open, _)| (*connection, *is_open))
            .collect();
        Some(SyncChunk::Changes { from, changes, sum })
    }

    fn part(&self, parts: &SnapshotCursor) -> SyncChunk {
        let after = parts.after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut rest = self.open.connections.range((after, Bound::Unbounded));
        let connections: Vec<_> = rest.by_ref().take(self.limits.piece).copied().collect();
        let last = rest.next().is_none();
        SyncChunk::Part {
            at: parts.at,
            number: parts.number,
            connections,
            until: self.number,
            last,
        }
    }
}

/// A peer's position in a connection log.
#[derive(Debug, Default)]
pub(super) struct PeerCursor {
    /// Number of the last change that the peer has acknowledged.
    has: u64,
    /// Progress of the snapshot transfer, if one is running.
    parts: Option<SnapshotCursor>,
}

#[derive(Debug)]
struct SnapshotCursor {
    at: u64,
    number: u32,
    /// The last connection sent.
    after: Option<ConnectionTuple>,
}

impl PeerCursor {
    /// Whether the peer has the whole log.
    pub(super) fn is_up_to_date(&self, connection_log: &ConnectionLog) -> bool {
        self.parts.is_none() && self.has == connection_log.number
    }

    /// Returns the next message for this peer. A peer that is up to date gets an empty delta, so
    /// that it can check its replica.
    pub(super) fn next(&mut self, connection_log: &ConnectionLog) -> SyncChunk {
        // Restart the snapshot if the changes since its start are no longer kept, because they must
        // follow the last part.
        self.parts
            .take_if(|parts| connection_log.changes_after(parts.at).is_none());
        if self.parts.is_none()
            && let Some(changes) = connection_log.changes_after(self.has)
        {
            return changes;
        }

        let parts = self.parts.get_or_insert(SnapshotCursor {
            at: connection_log.number,
            number: 0,
            after: None,
        });
        connection_log.part(parts)
    }

    /// Records that the peer received `piece` and is now at change `has`. Returns whether that is
    /// the expected progress.
    pub(super) fn record_ack(&mut self, piece: &SyncChunk, has: u64) -> bool {
        match piece {
            SyncChunk::Part {
                connections,
                last: false,
                ..
            } => {
                if let Some(parts) = &mut self.parts {
                    parts.number += 1;
                    parts.after = connections.last().copied();
                }
                true
            }
            SyncChunk::Part { at, .. } => {
                self.parts = None;
                self.has = has;
                has == *at
            }
            SyncChunk::Changes { from, changes, .. } => {
                self.has = has;
                has == from + changes.len() as u64
            }
        }
    }

    /// Records that a message got no response. A running snapshot transfer starts again.
    pub(super) fn record_failure(&mut self) {
        self.parts = None;
    }
}

/// Local replica of a peer's connection log.
#[derive(Debug, Default)]
pub(super) struct ConnectionReplica {
    open: ConnectionSet,
    /// Number of the last applied change.
    number: u64,
    /// The replica may contain changes up to this number, because snapshot parts are read at
    /// different times.
    mixed_until: u64,
    snapshot: Option<PartialSnapshot>,
}

#[derive(Debug)]
struct PartialSnapshot {
    /// Number of the last change when the snapshot began. This number identifies the snapshot.
    at: u64,
    /// Index of the next expected part.
    next: u32,
    open: ConnectionSet,
}

/// The replica exceeds the maximum number of connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("more than {ROLL_MAX} connections")]
pub struct TooManyConnections;

impl ConnectionReplica {
    /// Applies a message and returns the number of the last applied change, as the response to the
    /// sender. The parts of a snapshot are collected in order, and replace the replica when the
    /// last one arrives. A wrong checksum empties the replica, and the result is then zero.
    ///
    /// Above `ROLL_MAX` connections the call fails: an oversized snapshot is discarded, and
    /// oversized changes empty the replica.
    pub(super) fn apply(&mut self, piece: SyncChunk) -> Result<u64, TooManyConnections> {
        match piece {
            SyncChunk::Changes { from, changes, sum } if from == self.number => {
                self.apply_changes(changes, sum)?;
            }
            // Out of sequence. The response gives the sender the right position.
            SyncChunk::Changes { .. } => {}
            // Already applied: the part arrived late, or was sent again because the last response
            // was lost.
            SyncChunk::Part {
                at: snapshot_at, ..
            } if snapshot_at <= self.number => {}
            SyncChunk::Part {
                at: snapshot_at,
                number: part_index,
                connections,
                until,
                last,
            } => {
                if part_index == 0 {
                    self.snapshot = Some(PartialSnapshot {
                        at: snapshot_at,
                        next: 0,
                        open: ConnectionSet::default(),
                    });
                }

                // A part out of order, or of another snapshot, is ignored. The unchanged number in
                // the last response then makes the sender start again.
                let expects_this_part = |snapshot: &&mut PartialSnapshot| {
                    (snapshot.at, snapshot.next) == (snapshot_at, part_index)
                };
                if let Some(snapshot) = self.snapshot.as_mut().filter(expects_this_part) {
                    snapshot.next += 1;
                    for connection in connections {
                        snapshot.open.set(connection, true);
                    }
                    if snapshot.open.connections.len() > ROLL_MAX {
                        self.snapshot = None;
                        return Err(TooManyConnections);
                    }
                    if last && let Some(complete) = self.snapshot.take() {
                        self.open = complete.open;
                        self.number = snapshot_at;
                        // Later parts may already contain changes after `snapshot_at`. The
                        // checksums can match only once the replica has caught up with those.
                        self.mixed_until = until;
                    }
                }
            }
        }
        Ok(self.number)
    }

    fn apply_changes(
        &mut self,
        changes: Vec<(ConnectionTuple, bool)>,
        sum: u64,
    ) -> Result<(), TooManyConnections> {
        self.number += changes.len() as u64;
        let number = self.number;

        // Drop a snapshot started by a late part, because the sender will not continue it.
        self.snapshot.take_if(|snapshot| snapshot.at <= number);
        for (connection, is_open) in changes {
            self.open.set(connection, is_open);
        }

        if self.open.connections.len() > ROLL_MAX {
            *self = Self::default();
            return Err(TooManyConnections);
        }

        if self.number >= self.mixed_until && self.open.sum != sum {
            // A mismatch should be impossible. Reset the replica to repair it anyway.
            metrics::counter!("twinsite_connection_copies_wrong_total").increment(1);
            *self = Self::default();
        }

        Ok(())
    }

    /// Returns the number of connections. During a snapshot transfer some are counted twice.
    pub(super) fn len(&self) -> usize {
        self.open.connections.len()
            + self
                .snapshot
                .as_ref()
                .map_or(0, |snapshot| snapshot.open.connections.len())
    }

    /// Returns all connections that may be open. During a snapshot transfer this includes the
    /// previous contents.
    pub(super) fn connections(&self) -> impl Iterator<Item = ConnectionTuple> {
        let snapshot = self
            .snapshot
            .iter()
            .flat_map(|snapshot| snapshot.open.connections.iter());
        self.open.connections.iter().chain(snapshot).copied()
    }
}
