//! Logs and counts the requests.

pub(crate) mod access_log;
pub(crate) mod guards;
pub(crate) mod metrics_page;
pub(crate) mod outcomes;
pub(crate) mod overload;
pub(crate) mod request_stats;
