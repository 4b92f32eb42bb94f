//! HTTP/2 (RFC 9113): per-connection limits, and protection against clients that cause work at no cost to themselves.

mod flood;
mod patient;
mod seated;

pub(crate) use flood::Guarded;
pub(crate) use patient::{StreamPatience, current_stream};
pub(crate) use seated::answer_seated;

use patient::patiently;
use std::future::Future;
use std::time::Duration;

/// Maximum number of concurrent requests per connection. Browsers use a few dozen.
pub(crate) const STREAMS_MAX: u32 = 128;
/// Limit on streams that a client opened and reset before they were accepted (CVE-2023-44487).
pub(crate) const RESETS_MAX: usize = 32;
/// Interval of keep-alive pings to a silent client.
pub(crate) const PING_EVERY: Duration = Duration::from_secs(30);
/// Timeout for the response to a ping; see [`PING_EVERY`].
pub(crate) const PONG_WITHIN: Duration = Duration::from_secs(10);

/// Spawns HTTP/2's background tasks on the current core.
#[derive(Clone)]
pub(crate) struct OnThisCore;

impl<F: Future + 'static> hyper::rt::Executor<F> for OnThisCore {
    fn execute(&self, future: F) {
        drop(tokio::task::spawn_local(async move { drop(future.await) }));
    }
}

/// Spawns HTTP/2's tasks on the current core, each with a timeout for a client that stops reading the response.
#[derive(Clone)]
pub(crate) struct PatientlyOnThisCore;

impl<F: Future + 'static> hyper::rt::Executor<F> for PatientlyOnThisCore {
    fn execute(&self, future: F) {
        drop(tokio::task::spawn_local(patiently(future)));
    }
}
