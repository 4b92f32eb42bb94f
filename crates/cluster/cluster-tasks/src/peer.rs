//! Calls to and from other nodes, and the delivery of reports.

pub(crate) mod commit_time;
pub(crate) mod election_timing;
pub(crate) mod margins;
pub(crate) mod peer_requests;
pub(crate) mod peers;
pub(crate) mod ping;
pub(crate) mod quorum;
mod quorum_gaps;
pub(crate) mod report;
pub(crate) mod week;
