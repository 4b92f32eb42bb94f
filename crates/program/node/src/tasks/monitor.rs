//! Observes this node, for the leader's decisions and for operators.

mod gauges;
pub(crate) mod health_votes;
mod metric_help;
pub(crate) mod metrics;
pub(crate) mod notifications;
pub(crate) mod observe;
pub(crate) mod parts;
pub(crate) mod peer_diagnosis;
pub(crate) mod readiness;
pub(crate) mod tls_probe;
pub(crate) mod traffic_faults;
pub(crate) mod traffic_history;
