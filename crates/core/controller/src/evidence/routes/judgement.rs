//! The one rule that says whether a node serves the clients of a route, or would as the owner.
//!
//! What real clients get outweighs the probes. A probe that the upstream rejects proves no failure,
//! because the probe's host or path may be wrong.

use crate::report::{FailedProbes, ProbeReply, RouteView};
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteState {
    Served,
    /// Every upstream fails its probes, and yet clients are served.
    ServedDespiteProbes,
    /// Every upstream fails its probes, but that says little about clients, and none has come.
    Unconfirmed,
    /// The leader lacks the node's votes on the upstreams.
    Unprobed,
    Down {
        fault: RouteFault,
        /// Time for which clients had failed before the node reported that.
        detection: Duration,
    },
}

/// The evidence that a route is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteFault {
    Probes,
    /// Clients can cause failures on purpose, so this evidence moves no address.
    Requests,
    Files,
    Program,
}

impl RouteState {
    /// Returns the evidence if the route is down.
    pub(crate) const fn fault(self) -> Option<RouteFault> {
        match self {
            Self::Down { fault, .. } => Some(fault),
            _ => None,
        }
    }
}

/// The result of a node's own checks of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Checks {
    /// An upstream passes its probes, or the route needs none.
    Pass,
    /// No upstream is known to pass, and some have no vote.
    Incomplete,
    /// Every upstream fails its probes. The proxy then tries them all.
    AllFail {
        /// The most promising reply, and the longest detection.
        probes: FailedProbes,
        /// Whether these upstreams serve clients all the same, at any node and on any route.
        are_refuted: bool,
    },
    /// No upstream passes as the primary, so the proxy rejects the clients.
    NoPrimary {
        detection: Duration,
    },
    ProgramFails,
}

/// Judges a route by a node's checks, and by the node's other observation of that route.
pub(super) fn judge(checks: Checks, seen: Option<RouteView>) -> RouteState {
    let down = |fault, detection| RouteState::Down { fault, detection };

    let by_checks = match checks {
        Checks::Pass => RouteState::Served,
        Checks::Incomplete => RouteState::Unprobed,
        Checks::ProgramFails => down(RouteFault::Program, Duration::ZERO),
        Checks::NoPrimary { detection } => down(RouteFault::Probes, detection),
        Checks::AllFail {
            probes,
            are_refuted,
        } => match probes.reply {
            ProbeReply::Rejection(_) => RouteState::Unconfirmed,
            ProbeReply::Error if are_refuted => RouteState::Unconfirmed,
            // A refused connection is newer than any client that was served.
            ProbeReply::Error | ProbeReply::Unreached => down(RouteFault::Probes, probes.detection),
        },
    };

    match (by_checks, seen) {
        // In the second case, the probes show a repair that is newer than the failed requests.
        (RouteState::Down { .. }, _)
        | (
            RouteState::Served | RouteState::Unprobed,
            Some(RouteView::FailsClients {
                probes_fail: true, ..
            }),
        ) => by_checks,
        (_, Some(RouteView::LacksFiles)) => down(RouteFault::Files, Duration::ZERO),
        (_, Some(RouteView::FailsClients { detection, .. })) => {
            down(RouteFault::Requests, detection)
        }
        (RouteState::Unconfirmed, Some(RouteView::ServesClients)) => {
            RouteState::ServedDespiteProbes
        }
        _ => by_checks,
    }
}
