//! Chooses a node's probes of the floating IPs, and builds its reports.

pub(crate) mod faults;
pub(crate) mod isolation;
pub(crate) mod outside;
pub(crate) mod paths;
pub(crate) mod report_builder;
pub(crate) mod sender;
