//! Consensus, stored data, members and the API, under faults.

pub(crate) mod api;
mod bad_data;
mod busy_host;
mod certificates;
mod host_problems;
mod kills;
mod members;
mod profiles;
mod scale;
mod unauthorised;
