//! The limits and the protocols at the client's side.

mod conformance;
pub(crate) mod fair_share;
mod front_proxies;
mod hostile;
pub(crate) mod http2;
mod limits;
mod memory;
mod short_keep_alive;
pub(crate) mod tls;
