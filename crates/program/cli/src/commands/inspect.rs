//! Commands that show the state of a cluster.

pub mod bundle;
pub(crate) mod console;
mod encryption_text;
pub(crate) mod events;
pub(crate) mod explain;
mod problem_text;
pub(crate) mod quorum;
pub(crate) mod rto;
pub(crate) mod spare_text;
pub(crate) mod status;
pub(crate) mod top;
#[cfg(test)]
mod troubles;
pub(crate) mod upstream_text;
