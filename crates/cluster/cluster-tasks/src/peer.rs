//! Calls to and from other nodes, and the observations that a node reports.

pub(crate) mod path_probes;
pub(crate) mod peer_requests;
pub(crate) mod peers;
pub(crate) mod ping;
pub(crate) mod quorum;
pub(crate) mod report;
