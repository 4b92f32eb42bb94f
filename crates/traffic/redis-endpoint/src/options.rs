//! Settings of the endpoint.

use std::time::Duration;
use twinsite_model::BootTime;

/// Settings of an endpoint.
#[derive(Debug, Clone, Copy)]
pub struct RedisEndpointOptions {
    /// Command timeout: the longest wait for a server, and the longest silence of a server that
    /// owes a reply.
    pub timeout: Duration,
    /// Silence after which a server gets no further commands until it replies. It also limits a
    /// handshake.
    pub response_timeout: Duration,
    /// Maximum bytes of waiting commands per database.
    pub waiting_bytes_max: usize,
    /// Maximum age of the cached `GET` replies that are served while no server is available. `None`
    /// disables the cache.
    pub serve_stale: Option<Duration>,
    /// This machine's clock, against which permits expire.
    pub clock: fn() -> BootTime,
}

impl RedisEndpointOptions {
    /// Returns the default settings.
    pub fn new(clock: fn() -> BootTime) -> Self {
        Self {
            timeout: Duration::from_secs(10),
            response_timeout: Duration::from_secs(1),
            waiting_bytes_max: 64 * 1024 * 1024,
            serve_stale: None,
            clock,
        }
    }
}
