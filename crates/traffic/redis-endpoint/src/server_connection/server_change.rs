//! The time since the endpoint reached another server.
//!
//! After a planned change, the subscribers of all hosts need a moment to follow. They miss no
//! message meanwhile, but `PUBSUB` would count too few. Socket.IO's adapter, for example, would then
//! wait for the responses of too few servers.

use crate::request::ServerTag;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// Time for which `PUBSUB` waits after a change of the server.
const SUBSCRIBERS_FOLLOW_WITHIN: Duration = Duration::from_secs(1);

/// The latest change of the server. All connections share it.
#[derive(Debug, Default)]
pub(crate) struct ServerChange {
    server: Cell<Option<ServerTag>>,
    changed_at: Cell<Option<Instant>>,
}

impl ServerChange {
    pub(crate) fn record_connection(&self, server: ServerTag) {
        let former = self.server.replace(Some(server));
        if former.is_some_and(|former| former != server) {
            self.changed_at.set(Some(Instant::now()));
        }
    }

    /// Whether some subscribers may still be at the former server.
    pub(crate) fn is_recent(&self) -> bool {
        let changed_at = self.changed_at.get();
        changed_at.is_some_and(|at| at.elapsed() < SUBSCRIBERS_FOLLOW_WITHIN)
    }
}
