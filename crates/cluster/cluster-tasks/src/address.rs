//! Holds, leases and routes the floating IPs of a node, and announces the media address.

pub(crate) mod announcing;
pub(crate) mod arrivals;
pub(crate) mod connections;
pub(crate) mod floating_ip_driver;
pub(crate) mod floating_ip_supervisor;
pub(crate) mod lease_task;
pub(crate) mod long_lease;
mod owner_watches;
pub(crate) mod provider_calls;
pub(crate) mod release_notice;
mod renewal_batch;
pub(crate) mod routes;
