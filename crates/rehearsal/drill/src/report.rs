//! The report of a drill, as serialised to JSON.

pub mod phases;
mod render;
pub mod spans;
pub mod verdict;

use crate::audit::Audit;
use crate::check::Check;
use crate::measure::{ClientRequestCounts, gap};
use crate::process_name::Log;
use serde::{Deserialize, Serialize};
use spans::Spans;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;
use strum::IntoStaticStr;
use twinsite_model::{Profile, Timing};
use twinsite_scheduling::DISTURBS;

/// Version of the report's JSON. It increases when a field changes its meaning or is removed.
pub const REPORT_VERSION: u32 = 1;

/// How a drill ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
#[serde(rename_all = "lowercase")]
pub enum DrillVerdict {
    /// Every invariant, limit and expectation held.
    Pass,
    /// A check failed. [`DrillReport::broken`] lists the failures.
    Fail,
    /// The drill was aborted and the cluster restored. The audit passed.
    Aborted,
    /// A time limit was exceeded, but the measuring machine stalled meanwhile. All
    /// timing-independent invariants held.
    Disturbed,
}

impl DrillVerdict {
    /// Returns the display name.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }

    /// Returns the reason why limits are not enforced, or `None` if they are.
    pub const fn unjudged(self) -> Option<&'static str> {
        match self {
            Self::Pass | Self::Fail => None,
            Self::Aborted => Some("the drill was aborted"),
            Self::Disturbed => Some("the measuring machine stalled during the run"),
        }
    }
}

/// The environment in which a report was measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// A drill on processes of its own, on the loopback addresses of one machine.
    Loopback,
    /// A drill in a lab: a network namespace for every host.
    Lab,
    /// A drill on a production cluster.
    Live,
    /// A real incident, not a drill.
    Real,
}

impl Origin {
    /// Returns the display name.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}

/// The report of all runs of a scenario.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DrillReport {
    /// The version of this format, [`REPORT_VERSION`].
    pub version: u32,
    /// The environment of the measurement.
    pub origin: Origin,
    /// Start time in milliseconds since the Unix epoch, by the measuring machine's clock.
    pub began_ms: u64,
    /// The scenario's name.
    pub scenario: String,
    /// The scenario's one-sentence description.
    pub description: String,
    /// The drill's outcome.
    pub verdict: DrillVerdict,
    /// The timings: `lan`, `region` or `wan`.
    pub profile: String,
    /// The session store: `redis` or `embedded`.
    pub store: Cow<'static, str>,
    /// The failures, one line each.
    pub broken: Vec<String>,
    /// Each time limit with the median over all runs, in milliseconds.
    pub limits: Vec<LimitReport>,
    /// Each count limit with the highest value of all runs.
    #[serde(default)]
    pub counts: Vec<CountReport>,
    pub runs: Vec<RunReport>,
    /// The audit over all runs.
    pub audit: Audit,
}

/// A time limit and its measured value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitReport {
    /// The limit's name in the scenario.
    pub name: Cow<'static, str>,
    /// The median over all runs, in milliseconds; `None` without a measurement.
    pub median_ms: Option<u64>,
    /// The limit, in milliseconds.
    pub limit_ms: u64,
}

impl LimitReport {
    /// Whether a value was measured and is within the limit.
    pub fn holds(&self) -> bool {
        self.median_ms.is_some_and(|median| median <= self.limit_ms)
    }
}

/// A count limit and its measured value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountReport {
    /// The limit's name in the scenario.
    pub name: Cow<'static, str>,
    /// The highest of all runs.
    pub highest: u64,
    pub limit: u64,
}

impl CountReport {
    /// Whether the count is within the limit.
    pub fn holds(&self) -> bool {
        self.highest <= self.limit
    }
}

/// One run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RunReport {
    /// The run's number, from 1.
    pub run: u32,
    /// The longest time without an answer that clients saw, from the fault to the end of the
    /// observation.
    pub gap_ms: GapMs,
    /// How long each phase of the first move took.
    pub phases_ms: PhasesMs,
    /// Requests of the keep-alive clients, up to the end of the observation.
    pub requests: Requests,
    /// New connections with one request each, which are not tried again.
    pub connects: Requests,
    /// Failed attempts of all HTTP clients, including those hidden by a retry. A client without
    /// retries would see these.
    pub attempts: Attempts,
    /// WebSocket losses and reconnections.
    pub tunnels: TunnelReport,
    /// Participants that had to log in again, up to the end of the observation.
    #[serde(default)]
    pub logins_lost: u64,
    /// Participants that the meeting server rejected permanently.
    #[serde(default)]
    pub participants_lost: u64,
    /// Probe results per host. Only in a lab, where each host can be probed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answering: Option<HostProbeReport>,
    /// The owner before the first step.
    pub owner_before: Option<String>,
    /// The owner after the cluster settled.
    pub owner_after: Option<String>,
    /// The scenario's expectations with their results.
    #[serde(default)]
    pub expectations: Vec<Check>,
    /// Deviations from the scenario, one line each.
    pub broken: Vec<String>,
    /// Stall time of one processor of the measuring machine in the worst half second, in
    /// milliseconds. Less than 20 counts as 0. `None` if stalls were not monitored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine_stalled_ms: Option<u64>,
    /// Whether the run was aborted.
    #[serde(default, skip_serializing_if = "is_false")]
    pub aborted: bool,
    /// Time spans for the chart.
    #[serde(default)]
    pub spans: Spans,
    /// The events in time order.
    pub timeline: Vec<TimelineEntry>,
    /// The last log output of nodes and guardians, if the drill failed. An archive stores each log
    /// as a separate file.
    #[serde(skip)]
    pub logs: Vec<Log>,
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde requires a reference"
)]
fn is_false(value: &bool) -> bool {
    !value
}

/// Gaps by kind of client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GapMs {
    /// HTTP: the longer of new connections and keep-alive clients; in a lab that of new
    /// connections.
    pub http: Option<u64>,
    /// HTTP: no keep-alive client got any answer.
    pub keep_alive: Option<u64>,
    /// WebSocket: no participant got any answer.
    pub websocket: Option<u64>,
    /// HTTP, minus the time in which the address's provider was busy: the cluster's own share.
    /// `None` if no provider routes the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own: Option<u64>,
}

/// Phase durations of a move; all `None` if there was no move.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhasesMs {
    /// From the fault to the decision.
    pub detect: Option<u64>,
    /// Planned moves only: draining the old owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<u64>,
    /// Until the old owner cannot act.
    pub fence: Option<u64>,
    /// Giving the token to the target.
    pub r#move: Option<u64>,
    /// Until the target is seen to hold the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observe: Option<u64>,
    /// Until the instances announce the right address.
    pub announce: Option<u64>,
    /// Until the address is seen from outside.
    pub verify: Option<u64>,
}

/// How requests ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests {
    /// Requests that got a response.
    pub ok: u64,
    /// Requests that got no response.
    pub failed: u64,
    /// Successful requests that needed a retry or a wait.
    pub retried: u64,
    /// Failures by reason.
    pub failures: BTreeMap<String, u64>,
}

impl From<&ClientRequestCounts> for Requests {
    fn from(counts: &ClientRequestCounts) -> Self {
        let failures = counts
            .failed
            .iter()
            .map(|(failure, count)| (failure.to_string(), *count));
        Self {
            ok: counts.ok,
            failed: counts.failures(),
            retried: counts.retried,
            failures: failures.collect(),
        }
    }
}

/// Failed attempts of HTTP clients, whether or not the client tried again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempts {
    /// Attempts that found no listener or no host.
    pub refused: u64,
    /// Attempts that connected but got no good response: reset, truncated, timed out, or a server
    /// error.
    pub broken: u64,
    /// Broken attempts by client and reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub broken_by: BTreeMap<String, u64>,
}

impl Attempts {
    /// Sums the attempts of keep-alive clients and new connections.
    pub fn of(requests: &ClientRequestCounts, connects: &ClientRequestCounts) -> Self {
        let mut attempts = Self {
            refused: requests.refused() + connects.refused(),
            ..Self::default()
        };
        for (client, counts) in [("browser", requests), ("new connection", connects)] {
            for (failure, count) in counts.broken() {
                attempts.broken += count;
                *attempts
                    .broken_by
                    .entry(format!("{client}: {failure}"))
                    .or_default() += count;
            }
        }
        attempts
    }
}

/// Lost and re-established WebSocket connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelReport {
    /// Number of lost connections.
    pub lost: usize,
    /// Number of affected participants that reconnected.
    pub back: usize,
    /// The longest time that a participant was disconnected.
    pub longest_ms: u64,
}

impl From<gap::Tunnels> for TunnelReport {
    fn from(tunnels: gap::Tunnels) -> Self {
        Self {
            lost: tunnels.lost,
            back: tunnels.back,
            longest_ms: crate::time::whole_ms(tunnels.longest),
        }
    }
}

/// Which hosts of a lab answered continuous probes of the floating address; see `measure::hosts`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostProbeReport {
    /// Total proven time in which two hosts answered simultaneously, including the return phase.
    /// Must be 0.
    pub two_hosts_ms: u64,
    /// The longest continuous period in which two hosts answered.
    pub two_hosts_longest_ms: u64,
    /// The longest continuous period in which no host answered, from the fault to the end of the
    /// observation.
    pub nobody_ms: u64,
    /// Total time in which no host answered.
    pub nobody_total_ms: u64,
    /// Number of times that a blocked host sent frames with the address. Must be 0.
    pub dark_frames: u64,
    /// Mean interval between probes of a host, in microseconds.
    pub probed_every_us: u64,
    /// The longest interval between probes. Shorter events may have been missed.
    pub probes_apart_max_ms: u64,
    pub hosts: Vec<HostReport>,
}

/// Probe results of one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    pub node: String,
    /// Number of probes sent to the host.
    pub probes: u64,
    /// Number of replies from the host.
    pub answers: u64,
    /// Periods of consecutive replies, in milliseconds since the first step.
    pub answered: Vec<(i64, i64)>,
}

/// One event on the timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEntry {
    /// Milliseconds since the first step.
    pub at_ms: i64,
    /// The event's source: `drill`, `cluster`, `clients` or `probes`.
    pub source: Cow<'static, str>,
    /// Description of the event.
    pub what: String,
}

/// Returns the stall time within half a second that disturbs a measurement with these timings.
/// Nodes start an election `election_min` after a heartbeat, and one heartbeat interval of that
/// passes in any case.
pub fn disturbs(profile: Profile) -> Duration {
    let timing = Timing::of(profile);
    DISTURBS.min(timing.election_min.saturating_sub(timing.heartbeat))
}

impl RunReport {
    /// Whether the measuring machine stalled long enough to invalidate the run's times.
    pub fn is_disturbed(&self, profile: Profile) -> bool {
        self.machine_stalled_ms
            .is_some_and(|ms| Duration::from_millis(ms) >= disturbs(profile))
    }
}

impl DrillReport {
    /// Whether clients ran and an audit was made. A real incident has only the nodes' observations.
    pub fn is_audited(&self) -> bool {
        self.origin != Origin::Real
    }

    /// Whether every invariant, limit and expectation held.
    pub fn passed(&self) -> bool {
        self.verdict == DrillVerdict::Pass
    }

    /// Serialises the report as JSON.
    pub fn to_json(&self) -> Result<String, serde_json::Error> {
        serde_json::to_string_pretty(self)
    }
}
