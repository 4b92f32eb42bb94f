//! The drills, read from the files in `scenarios/`.

use crate::error::TaskError;
use crate::folders::{root, target};
use serde::Deserialize;
use std::fs;
use std::process::Command;
use std::time::Duration;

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

/// A scenario with one session store, as `twinsite demo` runs it.
pub struct Drill {
    /// The name of the scenario and of its file.
    pub name: String,
    /// The session store.
    pub store: &'static str,
    own_timings: bool,
    pub needs_lab: bool,
    pub is_core: bool,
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
    pub name: String,
    own_timings: bool,
    pub needs_lab: bool,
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
        drills.extend(stores.iter().map(|store| Drill {
            name: name.to_owned(),
            store,
            own_timings: scenario.topology.profile.is_some(),
            needs_lab,
            is_core,
        }));
    }
    Ok(drills)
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
    fn every_core_name_is_a_drill() {
        let all = all().unwrap();
        let named = |name: &str| all.iter().find(|drill| drill.name == name);
        for name in CORE {
            assert!(named(name).is_some(), "{name}");
        }
    }
}
