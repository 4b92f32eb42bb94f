//! Finds in one pass which of the headers that concern the proxy a request has. Most requests have
//! few of them, and a lookup for each would cost more.

use crate::exchange::headers::{self, ConnectionOptions};
use http::HeaderMap;
use http::header::{AUTHORIZATION, CONNECTION, TRANSFER_ENCODING, UPGRADE};

/// A summary of a request's headers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HeaderSummary {
    /// The same as [`headers::size`].
    pub(crate) bytes: usize,
    pub(crate) connection: ConnectionOptions,
    pub(crate) has_authorization: bool,
    pub(crate) has_transfer_encoding: bool,
    pub(crate) has_upgrade: bool,
    /// Whether the client asks for the trace headers.
    pub(crate) wants_trace: bool,
}

impl HeaderSummary {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let mut summary = Self::default();
        for (name, value) in headers {
            summary.bytes += headers::line_size(name, value);

            if name == CONNECTION {
                summary.connection.add_line(value);
            }
            summary.has_authorization |= name == AUTHORIZATION;
            summary.has_transfer_encoding |= name == TRANSFER_ENCODING;
            summary.has_upgrade |= name == UPGRADE;
            summary.wants_trace |= name.as_str() == headers::TRACE && value == "1";
        }
        summary
    }
}
