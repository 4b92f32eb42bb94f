//! The scenario file, which describes a drill: version 1 of the format.
//!
//! A scenario states the cluster, the load, the preconditions (guards), the steps, the required
//! outcome (expectations and limits) and the return phase. The audit is not in the file, because it
//! applies to every drill. `OVERVIEW.md` describes the format with an example.

mod builtin;
mod check;
mod limit;
pub mod load_plan;
pub mod network_fault;
pub mod provider_plan;
pub mod response_mode;
mod schema;
mod steps;
mod target;
pub mod topology;

pub use builtin::{BuiltinScenario, builtin, builtins};
pub use check::ScenarioError;
pub use limit::{Limit, LimitError};
pub use schema::json_schema;
pub use steps::{
    Action, Condition, Cut, Hosts, Leadership, MoveDestination, NetworkFaultStep, PolicyChange,
    Processes, RecoveryStep, RedisAction, RepeatStep, ScenarioStep, ShapingStep, SpecChange,
    Upstream, WaitStep,
};
pub use target::{InstanceTarget, NodeTarget, SiteTarget};

use load_plan::{LoadPlan, ParticipantEntry};
use provider_plan::ProviderPlan;
use response_mode::ResponseMode;
use serde::Deserialize;
use std::path::Path;
use std::time::Duration;
use toml::Spanned;
use topology::{ClusterShape, Family, NetworkMode};
use twinsite_diagnostics::{FileError, read_text};
use twinsite_model::spec::{AnnounceMode, HumanDuration, ProbeKind};
use twinsite_model::{Profile, Timing};

/// The version of the format that this program reads.
pub const FORMAT_VERSION: u32 = 1;
/// The longest scenario file, in bytes.
pub const FILE_BYTES_MAX: usize = 256 * 1024;

/// The description of a drill, as written in its file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The version of the format; 1.
    pub version: Spanned<u32>,
    pub name: Spanned<String>,
    /// One sentence for lists.
    pub description: String,
    /// The cluster.
    #[serde(default)]
    pub topology: Topology,
    /// The clients.
    #[serde(default)]
    pub load: LoadSettings,
    /// Preconditions for the first step.
    #[serde(default)]
    pub guards: Guards,
    /// The steps, in order.
    #[serde(rename = "step", default)]
    pub steps: Vec<Spanned<ScenarioStep>>,
    /// The observation after the last step.
    #[serde(default)]
    pub observe: ObservationSettings,
    /// The expected outcome.
    #[serde(default)]
    pub expect: ScenarioExpectations,
    /// Numbers that must not be exceeded.
    #[serde(default)]
    pub limits: Limits,
    /// Limits that differ in a lab, where clients cannot distinguish a silent host from a slow one.
    #[serde(default)]
    pub limits_in_lab: Limits,
    /// The return phase, which restores the cluster.
    #[serde(default, rename = "return")]
    pub way_back: ReturnSettings,
}

/// The cluster that a drill needs.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Topology {
    /// The kind of cluster.
    pub kind: TopologyKind,
    /// The timing profile that the drill requires. Any profile if omitted.
    pub profile: Option<Profile>,
    /// Proxies at each site, 1 to 8.
    pub nodes_per_site: u8,
    /// Meeting instances at each site, 1 to 8.
    pub instances_per_site: u8,
    /// Which address the meeting instances announce.
    pub announce: AnnounceMode,
    /// Puts each node's data on its own in-memory file system of this many MiB, for disk-full
    /// faults. Lab only.
    pub disk_mib: Option<u32>,
    /// The family of all addresses. IPv6 requires a lab.
    pub family: Family,
    /// A simulated provider that routes the floating address. Lab only.
    pub provider: Option<ProviderPlan>,
    /// Whether the cluster manages a Redis at each site for meeting servers.
    pub managed_redis: bool,
    /// Whether the own address of the second site's first node is a second entrance. Half of the
    /// participants prefer it.
    pub second_entrance: bool,
    /// Whether the nodes also serve TLS, with a certificate that every host has.
    pub https: bool,
}

/// The kinds of cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TopologyKind {
    /// Two sites and a witness.
    #[default]
    Paired,
}

impl Default for Topology {
    fn default() -> Self {
        let shape = ClusterShape::default();
        Self {
            kind: TopologyKind::Paired,
            profile: None,
            nodes_per_site: shape.nodes_per_site,
            instances_per_site: shape.instances_per_site,
            announce: shape.announce,
            disk_mib: shape.disk_mib,
            family: shape.family,
            provider: shape.provider,
            managed_redis: shape.managed_redis,
            second_entrance: shape.second_entrance,
            https: shape.https,
        }
    }
}

impl Topology {
    pub fn shape(&self) -> ClusterShape {
        ClusterShape {
            edge_nodes: 0,
            nodes_per_site: self.nodes_per_site,
            instances_per_site: self.instances_per_site,
            announce: self.announce,
            disk_mib: self.disk_mib,
            family: self.family,
            https: self.https,
            provider: self.provider.clone(),
            managed_redis: self.managed_redis,
            second_entrance: self.second_entrance,
            ..ClusterShape::default()
        }
    }
}

/// The clients of a drill.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LoadSettings {
    /// Keep-alive clients.
    pub http_clients: usize,
    /// Each keep-alive client's pause between requests.
    pub http_pause: HumanDuration,
    /// The requested path.
    pub path: String,
    /// The pause between new connections.
    pub connect_every: HumanDuration,
    /// Participants of meetings, over WebSocket.
    pub participants: usize,
    /// Number of rooms.
    pub rooms: usize,
    /// Each participant's pause between messages.
    pub say_every: HumanDuration,
    /// How long a participant waits for an echo before it reconnects.
    pub silence_max: HumanDuration,
    /// The first pause before a reconnection; doubled each time, ±50 %.
    pub reconnect: HumanDuration,
    /// The longest pause before a reconnection.
    pub reconnect_max: HumanDuration,
    /// The addresses through which participants connect.
    pub entry: ParticipantEntry,
    /// Participants log in first and are expected to stay logged in. Needs
    /// `topology.managed_redis`.
    pub logins: bool,
    /// How long the load runs before the first step.
    pub warm_up: HumanDuration,
}

impl Default for LoadSettings {
    fn default() -> Self {
        let ms = |ms| HumanDuration(Duration::from_millis(ms));
        Self {
            http_clients: 8,
            http_pause: ms(60),
            path: "/".to_owned(),
            connect_every: ms(2),
            participants: 20,
            rooms: 5,
            say_every: ms(100),
            silence_max: ms(2_000),
            reconnect: ms(50),
            reconnect_max: ms(500),
            entry: ParticipantEntry::Floating,
            logins: false,
            warm_up: ms(1_000),
        }
    }
}

impl LoadSettings {
    /// Returns the settings for the load generator.
    pub fn plan(&self) -> LoadPlan {
        LoadPlan {
            http_clients: self.http_clients,
            http_pause: self.http_pause.0,
            path: self.path.clone(),
            connect_every: self.connect_every.0,
            participants: self.participants,
            rooms: self.rooms,
            say_every: self.say_every.0,
            silence_max: self.silence_max.0,
            reconnect: self.reconnect.0,
            reconnect_max: self.reconnect_max.0,
            entry: self.entry,
            logins: self.logins,
        }
    }
}

/// Preconditions of a drill. The engine establishes those that it can, and refuses the drill if
/// another one fails.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Guards {
    /// Where the leader is.
    pub leader: LeaderRequirement,
    /// Which store the cluster must have.
    pub store: StoreRequirement,
    /// Which network the cluster must run on.
    pub network: NetworkRequirement,
}

/// The required location of the leader. The engine transfers the leadership there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeaderRequirement {
    /// Anywhere.
    #[default]
    Any,
    /// Not at the owner's site.
    AwayFromOwnerSite,
    AtOwnerSite,
    /// The owner itself leads.
    Owner,
    /// The witness leads.
    Witness,
}

/// The store that a drill needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StoreRequirement {
    #[default]
    Any,
    /// A Redis that the drill may break.
    OwnRedis,
}

/// The network that a drill needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NetworkRequirement {
    #[default]
    Any,
    /// A lab, where hosts send each other packets.
    Lab,
}

/// The observation after the last step.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ObservationSettings {
    /// Time after the last step within which all moves must end and all participants must
    /// reconnect.
    pub settle: Limit,
    /// How long the observation continues after that.
    pub hold: HumanDuration,
}

impl Default for ObservationSettings {
    fn default() -> Self {
        Self {
            settle: Limit::fixed(Duration::from_secs(15)),
            hold: HumanDuration(Duration::from_secs(1)),
        }
    }
}

/// The expected outcome. It is checked after the cluster has settled and before the return phase.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ScenarioExpectations {
    /// The owner of the floating address, compared with the owner before.
    pub owner: OwnerExpectation,
    /// Maximum number of owner changes.
    pub moves_max: Option<u32>,
    /// The exact increase of the generation.
    pub forced_recoveries: u64,
}

/// The expected final owner of the floating address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OwnerExpectation {
    /// Any node, but the address must have an owner.
    #[default]
    Any,
    /// The same node under the same token.
    Unchanged,
    /// Another node.
    Changed,
    /// A node of the other site.
    AtOtherSite,
    /// A newer token, on any node.
    NewToken,
}

/// Limits that must not be exceeded. Gaps and phases are checked against the median of all runs,
/// counts against each run.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// The longest time without an answer to HTTP. In a lab: to new connections.
    pub http_gap: Option<Limit>,
    /// The longest time without an answer on any keep-alive connection.
    pub keep_alive_gap: Option<Limit>,
    /// The longest time without an answer on any WebSocket.
    pub websocket_gap: Option<Limit>,
    /// The longest time that any one participant was without a WebSocket.
    pub tunnels_back: Option<Limit>,
    /// The longest time without an answer to HTTP, minus the time in which the provider was busy.
    pub own_gap: Option<Limit>,
    /// From the fault to the decision.
    pub detect: Option<Limit>,
    /// From the decision until the old owner cannot act.
    pub fence: Option<Limit>,
    /// Requests of patient clients that failed despite retries.
    pub failed_requests: Option<u64>,
    /// Attempts of any HTTP client that found no listener or no host, even if the client retried.
    pub refused_attempts: Option<u64>,
    /// Attempts of any HTTP client that connected but got no good response, even if the client
    /// retried.
    pub broken_attempts: Option<u64>,
    /// Lost WebSocket connections.
    pub tunnels_lost: Option<u64>,
    /// Participants that had to log in again. Needs `load.logins`.
    pub logins_lost: Option<u64>,
    /// Participants that the meeting server rejected permanently. Needs `load.logins`.
    pub participants_lost: Option<u64>,
}

/// The return phase, which restores the cluster after a run.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ReturnSettings {
    /// How the cluster is restored.
    pub by: ReturnMethod,
    /// Time within which the cluster must be healthy again.
    pub within: Limit,
}

/// How the cluster is restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReturnMethod {
    /// Restore all links, thaw frozen processes and start missing ones. The cluster must then heal
    /// automatically.
    #[default]
    Repair,
    /// Build a new cluster. After a forced recovery the lost nodes cannot rejoin under their old
    /// IDs.
    Rebuild,
}

impl Default for ReturnSettings {
    fn default() -> Self {
        Self {
            by: ReturnMethod::Repair,
            within: Limit::fixed(Duration::from_secs(30)),
        }
    }
}

impl Scenario {
    /// Reads and checks a scenario; `file` is for messages.
    pub fn parse(file: &str, text: &str) -> Result<Self, Vec<ScenarioError>> {
        check::parse(file, text)
    }

    /// Returns the shape of the scenario's cluster. Only a probe that reads the body notices wrong
    /// and truncated responses.
    pub fn shape(&self) -> ClusterShape {
        let breaks_bodies = self.steps.iter().any(|step| {
            let Action::Upstream(upstream) = &step.get_ref().action else {
                return false;
            };
            matches!(
                upstream.answer,
                ResponseMode::Wrong | ResponseMode::Truncated
            )
        });
        let probe = if breaks_bodies {
            ProbeKind::Http
        } else {
            ProbeKind::SocketIo
        };
        ClusterShape {
            probe,
            ..self.topology.shape()
        }
    }

    /// Reads and checks a scenario file.
    pub fn load(path: &Path) -> Result<Self, Vec<ScenarioError>> {
        Self::parse(&path.display().to_string(), &Self::read(path)?)
    }

    /// Reads the text of a scenario file, which is checked later.
    pub fn read(path: &Path) -> Result<String, Vec<ScenarioError>> {
        read_text(path, FILE_BYTES_MAX).map_err(|FileError { file, diagnostics }| {
            diagnostics
                .into_iter()
                .map(|diagnostic| ScenarioError {
                    file: file.clone(),
                    diagnostic,
                })
                .collect()
        })
    }

    pub fn name(&self) -> &str {
        self.name.get_ref()
    }

    pub fn steps(&self) -> impl Iterator<Item = &ScenarioStep> {
        self.steps.iter().map(Spanned::get_ref)
    }

    pub fn limits_on(&self, ground: NetworkMode) -> Limits {
        match ground {
            NetworkMode::Loopback => self.limits.clone(),
            NetworkMode::Lab => self.limits_in_lab.clone().or(&self.limits),
        }
    }
}

impl Limits {
    /// Returns each time limit with its name, for reports.
    pub fn durations(&self, profile: Profile) -> Vec<(&'static str, Duration)> {
        let timing = Timing::of(profile);
        [
            ("http_gap", &self.http_gap),
            ("keep_alive_gap", &self.keep_alive_gap),
            ("websocket_gap", &self.websocket_gap),
            ("tunnels_back", &self.tunnels_back),
            ("own_gap", &self.own_gap),
            ("detect", &self.detect),
            ("fence", &self.fence),
        ]
        .into_iter()
        .filter_map(|(name, limit)| Some((name, limit.as_ref()?.in_timing(&timing))))
        .collect()
    }

    /// Fills unset limits from `others`.
    #[must_use]
    fn or(self, others: &Self) -> Self {
        let limit = |own: Option<Limit>, other: &Option<Limit>| own.or_else(|| other.clone());
        Self {
            http_gap: limit(self.http_gap, &others.http_gap),
            keep_alive_gap: limit(self.keep_alive_gap, &others.keep_alive_gap),
            websocket_gap: limit(self.websocket_gap, &others.websocket_gap),
            tunnels_back: limit(self.tunnels_back, &others.tunnels_back),
            own_gap: limit(self.own_gap, &others.own_gap),
            detect: limit(self.detect, &others.detect),
            fence: limit(self.fence, &others.fence),
            failed_requests: self.failed_requests.or(others.failed_requests),
            refused_attempts: self.refused_attempts.or(others.refused_attempts),
            broken_attempts: self.broken_attempts.or(others.broken_attempts),
            tunnels_lost: self.tunnels_lost.or(others.tunnels_lost),
            participants_lost: self.participants_lost.or(others.participants_lost),
            logins_lost: self.logins_lost.or(others.logins_lost),
        }
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
