//! The parts of HTTP/2 that connections from clients and to upstreams have in common.

pub(crate) mod frame_scanner;
pub(crate) mod paced;
pub(crate) mod received;
pub(crate) mod sending;
