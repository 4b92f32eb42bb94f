//! The settings of the service, and its view of the cluster.

use crate::memory::TableLimits;
use std::time::Duration;
use twinsite_model::{NodeId, SessionToken};

/// Whether this node knows that a quorum exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Quorum {
    /// A quorum exists. This node is part of it or has learned of it.
    Known,
    /// No quorum is known, so new rooms are rejected.
    #[default]
    Unknown,
}

/// The part of the replicated state that placement needs. The node keeps it current.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterView {
    /// [`twinsite_model::State::session_token`] of the newest state that this node has applied.
    pub token: SessionToken,
    /// Whether a quorum is known.
    pub quorum: Quorum,
}

/// Options of the service. [`SessionsOptions::new`] has the defaults.
#[derive(Debug, Clone)]
pub struct SessionsOptions {
    pub node: NodeId,
    /// TTL of an unused room's pin.
    pub room_ttl: Duration,
    /// TTL of a room that never had a tunnel, counted from the last request. It is short because
    /// any client can name a room.
    pub unproven_ttl: Duration,
    /// Burst size of the rate limit for new rooms on this node. Existing rooms are not counted.
    pub new_rooms_burst: u32,
    /// Sustained rate of new rooms on this node.
    pub new_rooms_per_second: u32,
    /// Timeout of the store request in a room's first placement. If the store does not respond, the
    /// peers are asked, and the total may be three times as long.
    pub store_timeout: Duration,
    /// Interval at which rooms in use are refreshed in the store and gossiped.
    pub keep_interval: Duration,
    /// Timeout of one background write to the store.
    pub write_timeout: Duration,
    /// Time after a reconnect during which the store may still be missing pins.
    pub settle: Duration,
    /// Maximum number of rooms in memory.
    pub pins_max: usize,
    /// Maximum number of concurrent placements. Beyond it, the node decides from memory and hash
    /// alone.
    pub placements_max: usize,
    /// Maximum number of events that a subscriber of `Sessions::subscribe` may lag behind.
    pub events_max: usize,
}

impl SessionsOptions {
    /// Returns the defaults: a 50 ms store timeout, TTLs of an hour (unused) and two minutes
    /// (unproven), and 200,000 rooms. The burst of a thousand new rooms covers a whole site's
    /// clients reconnecting. The rate of fifty a second keeps invented room names to a small part
    /// of the memory until they expire.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            room_ttl: Duration::from_hours(1),
            unproven_ttl: Duration::from_mins(2),
            new_rooms_burst: 1_000,
            new_rooms_per_second: 50,
            store_timeout: Duration::from_millis(50),
            keep_interval: Duration::from_secs(5),
            write_timeout: Duration::from_millis(500),
            settle: Duration::from_secs(5),
            pins_max: 200_000,
            placements_max: 4_096,
            events_max: 16_384,
        }
    }

    /// Returns the TTL of an unproven room, capped at that of a proven one.
    pub(crate) fn unproven_ttl(&self) -> Duration {
        self.unproven_ttl.min(self.room_ttl)
    }

    pub(crate) fn table_limits(&self) -> TableLimits {
        TableLimits {
            pins_max: self.pins_max,
            ttl: self.room_ttl,
            unproven_ttl: self.unproven_ttl(),
            // Half the interval, so that use between two refreshes is recorded in time for the
            // second.
            note_interval: self.keep_interval / 2,
            events_max: self.events_max,
        }
    }
}
