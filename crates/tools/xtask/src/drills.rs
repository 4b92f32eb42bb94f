//! The drills, read from the files in `scenarios/`.

use crate::run::{TaskError, root, target};
use serde::Deserialize;
use std::process::Command;
use std::time::Duration;
use std::{fmt, fs};

/// Usual duration of one run of a drill, with its return to a healthy cluster.
pub const RUN_TIME: Duration = Duration::from_secs(30);

/// The core drills, which cover the failures that most users have seen. They run with every store, and most often.
const CORE: [&str; 14] = [
    "leader-lost",
    "majority-lost",
    "one-way-cut",
    "owner-frozen",
    "owner-killed",
    "redis-flushed",
    "redis-lost",
    "rolling-restart",
    "site-isolated",
    "site-loss",
    "site-loss-with-leader",
    "switchover",
    "upstream-down",
    "witness-lost",
];
/// The core drills that `cargo xtask test` runs with both stores. It runs the others with Redis only.
const WITH_BOTH_STORES: [&str; 4] = ["owner-killed", "site-loss", "switchover", "upstream-down"];
/// The non-core drills that `cargo xtask test` runs: one of each kind. `cargo xtask accept` runs all.
const ALSO_IN_SAMPLE: [&str; 21] = [
    "breaker-open",
    "carrier-lost",
    "firewall-flushed",
    "gateway-drops-owner",
    "guardian-killed",
    "host-cut",
    "host-frozen",
    "ipv6-host-cut",
    "node-paused",
    "owners-killed",
    "policy-changed",
    "port-dropped",
    "provider-foreign-move",
    "provider-witness-only",
    "resolver-silent",
    "sessions-redis-killed",
    "sessions-redis-outage",
    "sessions-site-loss",
    "standby-no-route",
    "upstream-truncated",
    "upstreams-unreachable",
];

/// A scenario with one session store, as `twinsite demo` runs it.
pub struct Drill {
    /// The name of the scenario and of its file.
    pub name: String,
    /// The session store.
    pub store: &'static str,
    /// Whether it has timings of its own.
    own_timings: bool,
    /// Whether it needs a lab.
    pub needs_lab: bool,
    /// Whether it is a core drill.
    pub is_core: bool,
    /// Whether `cargo xtask test` runs it.
    pub is_in_sample: bool,
}

/// The fields of a scenario that this module reads.
#[derive(Deserialize)]
struct Scenario {
    name: String,
    #[serde(default)]
    guards: Guards,
    #[serde(default)]
    topology: Topology,
}

#[derive(Default, Deserialize)]
struct Topology {
    profile: Option<String>,
}

#[derive(Default, Deserialize)]
struct Guards {
    store: Option<String>,
    network: Option<String>,
}

impl Scenario {
    /// A scenario that kills Redis needs its own server.
    fn needs_redis(&self) -> bool {
        self.guards.store.as_deref() == Some("own-redis")
    }

    fn needs_lab(&self) -> bool {
        self.guards.network.as_deref() == Some("lab")
    }
}

/// All files in `scenarios/`, in the order of their names.
fn read() -> Result<Vec<Scenario>, TaskError> {
    let folder = root().join("scenarios");
    let failed = |path: &std::path::Path, source| TaskError::File { path: path.to_owned(), source };
    let entries = fs::read_dir(&folder).map_err(|error| failed(&folder, error))?;
    let mut scenarios = Vec::new();
    for entry in entries {
        let path = entry.map_err(|error| failed(&folder, error))?.path();
        let text = fs::read_to_string(&path).map_err(|error| failed(&path, error))?;
        let scenario: Scenario =
            toml::from_str(&text).map_err(|error| failed(&path, std::io::Error::other(error)))?;
        scenarios.push(scenario);
    }
    scenarios.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(scenarios)
}

/// A scenario as `twinsite drill run` runs it: as root in a lab.
pub struct OperatorDrill {
    /// Its name.
    pub name: String,
    /// Whether it has timings of its own.
    own_timings: bool,
    /// Whether it needs a lab.
    pub needs_lab: bool,
    /// Whether it needs a Redis.
    pub needs_redis: bool,
}

/// Every scenario.
pub fn operator_drills() -> Result<Vec<OperatorDrill>, TaskError> {
    let drill = |scenario: Scenario| OperatorDrill {
        needs_lab: scenario.needs_lab(),
        needs_redis: scenario.needs_redis(),
        own_timings: scenario.topology.profile.is_some(),
        name: scenario.name,
    };
    Ok(read()?.into_iter().map(drill).collect())
}

impl OperatorDrill {
    /// Builds `twinsite drill run NAME`, with its reports in the target folder.
    pub fn command(&self, runs: u32) -> Command {
        let mut command = Command::new(target().join("quick/twinsite"));
        command.args(["drill", "run", &self.name, "--runs", &runs.to_string()]);
        if !self.own_timings {
            command.args(["--profile", "lan"]);
        }
        command.arg("--reports").arg(target().join("drills"));
        command
    }
}

/// Returns every drill in name order, and each core drill with every store that it supports. Skips
/// those named `rooms`, because the end-to-end tests run them and observe each room from outside.
pub fn all() -> Result<Vec<Drill>, TaskError> {
    let mut drills = Vec::new();
    for scenario in read()? {
        if scenario.name.starts_with("rooms") {
            continue;
        }
        let (needs_redis, needs_lab) = (scenario.needs_redis(), scenario.needs_lab());
        let is_core = CORE.contains(&scenario.name.as_str());
        let stores: &[&str] = match (needs_redis, is_core) {
            (true, _) => &["redis"],
            (false, true) => &["redis", "embedded"],
            // The other drills behave the same with either store.
            (false, false) => &["embedded"],
        };
        let name = scenario.name.as_str();
        let in_both = !is_core || WITH_BOTH_STORES.contains(&name);
        drills.extend(stores.iter().map(|store| Drill {
            name: name.to_owned(),
            store,
            own_timings: scenario.topology.profile.is_some(),
            needs_lab,
            is_core,
            is_in_sample: (is_core || ALSO_IN_SAMPLE.contains(&name)) && (in_both || *store == "redis"),
        }));
    }
    Ok(drills)
}

impl fmt::Display for Drill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drill {}, {}", self.name, self.store)
    }
}

impl Drill {
    /// `twinsite demo --scenario NAME`, with this timing profile unless the scenario has its own.
    pub fn command(&self, runs: u32, profile: &str) -> Command {
        let mut command = Command::new(target().join("quick/twinsite"));
        command.args(["demo", "--scenario", &self.name, "--runs", &runs.to_string()]);
        if !self.own_timings {
            command.args(["--profile", profile]);
        }
        if self.needs_lab {
            command.arg("--lab");
        }
        if self.store == "embedded" {
            command.arg("--embedded");
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_in_a_list_is_a_drill() {
        let all = all().unwrap();
        let named = |name: &str| all.iter().find(|drill| drill.name == name);
        for name in CORE.iter().chain(&WITH_BOTH_STORES).chain(&ALSO_IN_SAMPLE) {
            assert!(named(name).is_some(), "{name}");
        }
        assert!(WITH_BOTH_STORES.iter().all(|name| CORE.contains(name)));
        let in_sample = |name: &str| all.iter().any(|one| one.name == *name && one.is_in_sample);
        assert!(CORE.iter().chain(&ALSO_IN_SAMPLE).all(|name| in_sample(name)));
    }
}
