//! Counters of an endpoint, for monitoring.

use serde::{Deserialize, Serialize};
use std::cell::Cell;

/// An endpoint's current gauges, and its counters since start-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RedisEndpointStats {
    /// Connected clients.
    pub clients: u64,
    /// Commands currently waiting for a reply.
    pub waiting: u64,
    pub waiting_bytes: u64,
    /// Milliseconds since a server was last available; 0 while one is.
    pub away_ms: u64,
    /// Commands that a server has answered.
    pub answered: u64,
    /// Commands that got an error because no server replied.
    pub unanswered: u64,
    /// Commands that may or may not have been executed.
    pub unknown: u64,
    /// Commands that were sent again because a connection was lost.
    pub repeated: u64,
    /// Commands answered from the stale cache because no server was available.
    pub stale: u64,
    /// Subscribers that were disconnected because they may have missed messages.
    pub subscription_gaps: u64,
}

/// The running counters. They belong to one thread.
#[derive(Debug, Default)]
pub(crate) struct CommandCounters {
    pub(crate) answered: Cell<u64>,
    pub(crate) unanswered: Cell<u64>,
    pub(crate) unknown: Cell<u64>,
    pub(crate) repeated: Cell<u64>,
    pub(crate) stale: Cell<u64>,
    pub(crate) subscription_gaps: Cell<u64>,
}

pub(crate) fn add(count: &Cell<u64>, more: usize) {
    count.set(count.get() + more as u64);
}
