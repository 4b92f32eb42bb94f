//! HTTP/2 (RFC 9113): per-connection limits, and protection against clients that cause work at no
//! cost to themselves.

mod buffers;
mod flood;
mod request_stream;
mod response;
mod sent_frames;
mod server;
mod stall_timeout;
mod stream_limit;

pub(crate) use buffers::{SharedUpload, StreamBuffers};
pub(crate) use server::Http2Server;
pub(crate) use stall_timeout::{StreamState, current_stream};

use std::future::Future;

/// Maximum number of concurrent requests per connection. Browsers use a few dozen.
pub(crate) const STREAMS_MAX: u32 = 128;
/// Limit on streams that a client opened and reset before they were accepted (CVE-2023-44487).
pub(crate) const RESETS_MAX: usize = 32;

/// Spawns HTTP/2's background tasks on the current core.
#[derive(Clone)]
pub(crate) struct LocalExecutor;

impl<F: Future + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, future: F) {
        drop(tokio::task::spawn_local(async move { drop(future.await) }));
    }
}
