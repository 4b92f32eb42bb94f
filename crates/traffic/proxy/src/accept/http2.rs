//! HTTP/2 (RFC 9113): per-connection limits, and protection against clients that cause work at no
//! cost to themselves.

mod buffers;
mod flood;
mod response;
mod server;
mod stall_timeout;
mod stream_limit;

pub(crate) use buffers::StreamBuffers;
pub(crate) use server::Http2Server;
pub(crate) use stall_timeout::{StreamState, current_stream};

/// Maximum number of concurrent requests per connection. Browsers use a few dozen.
pub(crate) const STREAMS_MAX: u32 = 128;
/// Limit on streams that a client opened and reset before they were accepted (CVE-2023-44487).
pub(crate) const RESETS_MAX: usize = 32;
