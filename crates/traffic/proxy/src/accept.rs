//! Step 1: admits a client's connection, and serves HTTP on it.

pub(crate) mod admission;
pub(crate) mod client_body;
pub(crate) mod client_hello;
pub(crate) mod client_io;
pub(crate) mod client_socket;
pub(crate) mod client_stream;
pub(crate) mod client_timeouts;
pub(crate) mod connection;
pub(crate) mod connection_tracker;
pub(crate) mod fair_share;
pub(crate) mod group;
pub(crate) mod handshake;
pub(crate) mod http1_client_io;
pub(crate) mod http2;
pub(crate) mod last_clients;
pub(crate) mod lease_check;
pub(crate) mod listeners;
mod outbox;
pub(crate) mod port_role;
mod proxy_protocol;
pub(crate) mod read_ahead;
pub(crate) mod rejections;
pub(crate) mod short_keep_alive;
mod target_encoder;
pub(crate) mod tls;
