//! Step 2: checks a request, finds its route, and rewrites it.

pub(crate) mod basic_auth;
pub(crate) mod client_address;
mod conditions;
pub(crate) mod edits;
pub(crate) mod forward;
pub(crate) mod header_summary;
mod host;
pub(crate) mod match_input;
mod misdirected;
mod path_readings;
mod request_checks;
pub(crate) mod rewrite;
mod rewrite_sources;
pub(crate) mod route_options;
mod route_patterns;
pub(crate) mod table;
