//! The part of a report that shows whether the routes work.

use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::RouteId;

/// Maximum number of routes in one report.
pub const REPORT_ROUTES_MAX: usize = 256;

/// The routes about which a node knows more than its health votes tell.
pub type RouteViews = BTreeMap<RouteId, RouteView>;

/// A node's observation of one route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteView {
    /// Every upstream fails this node's probes, and yet the last clients were served.
    /// With `primary_only`: the node uses the writer, as it does while a response is briefly
    /// missing.
    ServesClients,
    /// Every request has been failing for some seconds.
    FailsClients {
        /// Time from the first of those failures until the node reported them.
        detection: Duration,
        /// Whether every upstream failed the node's probes at that time.
        probes_fail: bool,
    },
    /// The root directory of the route's files is unusable.
    LacksFiles,
}

/// How the probes of an unhealthy upstream fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FailedProbes {
    /// The reaction to the last failed probe.
    pub reply: ProbeReply,
    /// Time from the start of the first failed probe until the vote changed.
    pub detection: Duration,
}

/// An upstream's reaction to a probe that has failed. The least promising comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ProbeReply {
    /// The upstream accepts no connection.
    #[default]
    Unreached,
    /// The upstream is late, or reports an error.
    Error,
    /// The upstream responds with this status from 300 to 499, which blames the probe's request.
    Rejection(u16),
}
