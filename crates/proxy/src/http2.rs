//! HTTP/2 (RFC 9113): per-connection limits, and protection against clients that cause work at no cost to themselves.

mod flood;
mod stall_timeout;
mod stream_limit;

pub(crate) use flood::FloodGuard;
pub(crate) use stall_timeout::{StreamTimeout, current_stream};
pub(crate) use stream_limit::answer_if_admitted;

use stall_timeout::with_stall_timeout;
use std::future::Future;
use std::time::Duration;

/// Maximum number of concurrent requests per connection. Browsers use a few dozen.
pub(crate) const STREAMS_MAX: u32 = 128;
/// Limit on streams that a client opened and reset before they were accepted (CVE-2023-44487).
pub(crate) const RESETS_MAX: usize = 32;
/// Interval of keep-alive pings to a silent client.
pub(crate) const PING_EVERY: Duration = Duration::from_secs(30);
/// Timeout for the response to a ping; see [`PING_EVERY`].
pub(crate) const PONG_TIMEOUT: Duration = Duration::from_secs(10);

/// Spawns HTTP/2's background tasks on the current core.
#[derive(Clone)]
pub(crate) struct LocalExecutor;

impl<F: Future + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, future: F) {
        drop(tokio::task::spawn_local(async move { drop(future.await) }));
    }
}

/// Spawns HTTP/2's tasks on the current core, each with a timeout for a client that stops reading the response.
#[derive(Clone)]
pub(crate) struct StreamExecutor;

impl<F: Future + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, future: F) {
        drop(tokio::task::spawn_local(with_stall_timeout(future)));
    }
}
