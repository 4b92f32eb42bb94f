//! Reads the state of the host's network without changing it.

pub(crate) mod client_path;
mod gateway_check;
pub(crate) mod listeners;
pub(crate) mod open_connections;
pub(crate) mod preflight;
pub(crate) mod route_lookup;
pub(crate) mod rule_comments;
