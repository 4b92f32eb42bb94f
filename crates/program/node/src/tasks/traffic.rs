//! Connects the proxy with upstreams, rooms, media, Redis and certificates.

pub(crate) mod acme;
pub(crate) mod announcing;
pub(crate) mod application_site;
mod busy_upstreams;
pub(crate) mod dynamic_upstreams;
pub(crate) mod file_roots;
pub(crate) mod media;
pub(crate) mod moved_calls;
mod own_probes;
pub(crate) mod passive;
pub(crate) mod redis;
pub(crate) mod restarting;
pub(crate) mod rooms;
mod silent_sites;
pub(crate) mod ticket_keys;
pub(crate) mod writers;
