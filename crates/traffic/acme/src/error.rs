//! Failures of an attempt, classified by their effect on the order.

use crate::cluster::CommitRefusal;
use std::time::Duration;

/// The reason for which an attempt ended without a certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OrderError {
    /// The record has changed. The attempt does not count as a failure.
    #[error(transparent)]
    Superseded(#[from] CommitRefusal),
    /// The cause may be local to this node. The order continues later.
    #[error("{0}")]
    Local(String),
    /// The authority or the cluster is not ready. The order continues later.
    #[error("{0}")]
    Temporary(String),
    /// The authority asks for a pause. The order continues after it.
    #[error("{0}")]
    RateLimited(String, Duration),
    /// The order cannot succeed any more.
    #[error("{0}")]
    Rejected(String),
    /// The authority no longer accepts the account.
    #[error("{0}")]
    AccountRejected(String),
}
