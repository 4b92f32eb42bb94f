//! A leader's contact with a node. A missing report has two meanings, and a decision must tell them
//! apart.

use crate::report::NodeReport;
use std::collections::BTreeMap;
use twinsite_model::{BootTime, NodeId};

/// The leader's contact with each node of the specification.
pub type Contacts = BTreeMap<NodeId, Contact<NodeReport>>;

/// The leader's contact with a node. `R` is the node's report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact<R> {
    /// The node's recorded incarnation has sent this report, and the report is fresh.
    Heard(R),
    /// The leader is new, and the node's first report may still arrive. Or the leader suspects a
    /// partial partition. That is no evidence for or against the node.
    Awaited {
        /// The time from which the node counts as silent.
        until: BootTime,
    },
    /// The node has had time to report and has not, or its guardian has seen it exit.
    Silent,
}

impl<R> Contact<R> {
    /// Returns the report, for a conclusion that its content proves. `None` does not prove a
    /// failure.
    pub fn heard(self) -> Option<R> {
        match self {
            Self::Heard(report) => Some(report),
            Self::Awaited { .. } | Self::Silent => None,
        }
    }

    /// Whether the node is known to run.
    pub const fn is_heard(&self) -> bool {
        matches!(self, Self::Heard(_))
    }

    /// Whether the node is known to be gone or cut off.
    pub const fn is_silent(&self) -> bool {
        matches!(self, Self::Silent)
    }

    /// Returns the end of the wait for the node's first report, if the leader still waits.
    pub const fn awaited_until(&self) -> Option<BootTime> {
        match self {
            Self::Awaited { until } => Some(*until),
            Self::Heard(_) | Self::Silent => None,
        }
    }

    /// Converts the report.
    pub fn map<T>(self, convert: impl FnOnce(R) -> T) -> Contact<T> {
        match self {
            Self::Heard(report) => Contact::Heard(convert(report)),
            Self::Awaited { until } => Contact::Awaited { until },
            Self::Silent => Contact::Silent,
        }
    }
}
