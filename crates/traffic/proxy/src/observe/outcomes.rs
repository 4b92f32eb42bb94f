//! Counts how real requests end, and finds the routes and upstreams at which clients fail.
//!
//! Clients can cause every outcome on purpose, so no failure here moves an address.
//!
//! | module | purpose |
//! |---|---|
//! | `counters` | one core's sample of the current second |
//! | `judgement` | pure: whether the recent seconds show a fault |
//! | `route_log` | pure: whether the clients of a whole route fail, or are served despite its probes |
//! | `monitor` | collects the samples of all cores, and describes the fault |

mod counters;
mod judgement;
mod monitor;
mod route_log;

pub(crate) use counters::{OutcomeCounters, TunnelClient};
pub(crate) use monitor::OutcomeMonitor;
pub use route_log::RouteTraffic;

use crate::respond::direct_response::RequestError;
use http::StatusCode;
use std::net::IpAddr;
use std::ops::{AddAssign, Index, IndexMut};
use std::time::Duration;

/// Shortest wait after which a client that leaves counts as a failure. Browsers cancel many
/// requests sooner.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// The result of a request or a TLS handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Served,
    /// A 5xx response of an upstream or of the file server.
    ErrorStatus,
    /// The proxy got no valid response, and sent a 502 or 503.
    Unavailable,
    /// `response_timeout` or `eject_latency` passed, or a handshake stalled.
    Late,
    /// The client left without a response head, or has long been waiting for it. A long poll looks
    /// the same.
    Unanswered,
    /// A response that blames the request. That is no failure, but a wrong server gives one too.
    Rejected,
}

impl Outcome {
    const FAILURES: [Self; 4] = [
        Self::ErrorStatus,
        Self::Unavailable,
        Self::Late,
        Self::Unanswered,
    ];

    pub(crate) const fn of_status(status: StatusCode) -> Self {
        match status.as_u16() {
            ..=399 => Self::Served,
            // 501 and 505 blame the client's method or version.
            400..=499 | 501 | 505 => Self::Rejected,
            _ => Self::ErrorStatus,
        }
    }

    /// Returns `None` if the client's request is at fault.
    pub(crate) fn of_error(error: &RequestError) -> Option<Self> {
        match error.status() {
            StatusCode::GATEWAY_TIMEOUT => Some(Self::Late),
            StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE => Some(Self::Unavailable),
            _ => None,
        }
    }
}

/// The part of the proxy that an outcome belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OutcomeScope {
    /// The requests of a route at one upstream, or at none. Both are given by their ids, which
    /// outlive tables.
    Requests {
        route: u64,
        upstream: Option<u64>,
    },
    Handshakes,
    /// Open tunnels. They never fail, and only show that a client without requests is served.
    Tunnels,
}

/// The scope and the client for which outcomes are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OutcomeKey {
    pub(crate) scope: OutcomeScope,
    pub(crate) client: IpAddr,
}

/// The number of each [`Outcome`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct OutcomeCounts([u32; Outcome::FAILURES.len() + 2]);

impl OutcomeCounts {
    fn failures(self) -> u32 {
        Outcome::FAILURES.iter().map(|outcome| self[*outcome]).sum()
    }

    fn responses(self) -> u32 {
        self[Outcome::Served] + self[Outcome::ErrorStatus]
    }
}

impl Index<Outcome> for OutcomeCounts {
    type Output = u32;

    fn index(&self, outcome: Outcome) -> &u32 {
        &self.0[outcome as usize]
    }
}

impl IndexMut<Outcome> for OutcomeCounts {
    fn index_mut(&mut self, outcome: Outcome) -> &mut u32 {
        &mut self.0[outcome as usize]
    }
}

impl AddAssign for OutcomeCounts {
    fn add_assign(&mut self, other: Self) {
        self.0
            .iter_mut()
            .zip(other.0)
            .for_each(|(sum, more)| *sum += more);
    }
}

/// The outcomes of about one second. A key may occur several times.
type OutcomeSample = Vec<(OutcomeKey, OutcomeCounts)>;
