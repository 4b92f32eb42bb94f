//! Commands that move addresses, rooms and the primary Redis, or control the automation.

pub(crate) mod automation;
pub(crate) mod maintenance_arguments;
pub(crate) mod media_nodes;
pub(crate) mod moves;
pub mod notify;
pub(crate) mod redis;
pub(crate) mod redis_arguments;
pub(crate) mod rehearse;
pub(crate) mod sessions;
pub(crate) mod sessions_arguments;
pub(crate) mod sessions_move;
mod tcp_servers;
pub(crate) mod upstreams;
pub(crate) mod whole_sites;
