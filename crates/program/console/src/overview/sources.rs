//! The observations behind an overview, and the facts that it consists of.

use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use twinsite_api::v1;
pub(crate) use twinsite_api::view::duration;
use twinsite_api::view::{ClusterView, NodeView};

/// The newest responses of a cluster.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    /// Each node's own view, or the error of the last call to it.
    pub nodes: BTreeMap<SocketAddr, Result<NodeView, String>>,
    pub node_certificates: Vec<v1::NodeCertificate>,
    pub server_certificates: Vec<v1::ServerCertificate>,
    /// The last recent requests that each node has sent. Those of a dead node stay.
    pub traffic: BTreeMap<SocketAddr, v1::GetTrafficResponse>,
    /// The events since the monitor started, the newest first.
    pub events: VecDeque<EventLine>,
}

/// An event as one line.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct EventLine {
    pub revision: u64,
    pub at_ms: u64,
    pub text: String,
}

/// Severity of a fact, the mildest first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Good,
    #[default]
    Unknown,
    Warning,
    Critical,
}

/// A statement with its severity.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Fact {
    pub severity: Severity,
    pub text: String,
}

impl Severity {
    pub(super) fn of(self, text: impl Into<String>) -> Fact {
        Fact {
            severity: self,
            text: text.into(),
        }
    }
}

impl From<v1::Severity> for Severity {
    fn from(severity: v1::Severity) -> Self {
        match severity {
            v1::Severity::Good => Self::Good,
            v1::Severity::Unspecified | v1::Severity::Unknown => Self::Unknown,
            v1::Severity::Warning => Self::Warning,
            v1::Severity::Critical => Self::Critical,
        }
    }
}

/// Describes the quorum, and the failures that it tolerates.
pub(super) fn quorum(view: &ClusterView<'_>) -> Fact {
    if !view.newest.has_quorum {
        let age = view
            .newest
            .quorum_age_ms
            .map_or_else(|| "of unknown age".to_owned(), |it| duration(it) + " old");
        return Severity::Critical.of(format!("No quorum: this view is {age}"));
    }
    let Some(health) = view.leader_health() else {
        return Severity::Warning.of("The leader does not respond to this host");
    };

    let leader = &health.node_name;
    match health.tolerated_failures {
        None => Severity::Good.of(format!("{leader} leads")),
        Some(0) => Severity::Warning.of(format!("{leader} leads; no further node may fail")),
        Some(count) => Severity::Good.of(format!(
            "{leader} leads; {} may fail",
            counted(count, "more node")
        )),
    }
}

/// Formats a number with its noun.
pub(crate) fn counted(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}
