//! The settings of the WebSockets that participants and sample instances use.

use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

/// tungstenite zeroes its whole read buffer before each read. Its default of 128 KiB costs more
/// than a small message.
const READ_BUFFER_BYTES: usize = 4 * 1024;

/// Returns the settings for small messages.
pub(crate) fn config() -> WebSocketConfig {
    WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES)
}
