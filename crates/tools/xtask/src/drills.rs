//! The drills, read from the files in `scenarios/`.

use crate::error::TaskError;
use crate::folders::{root, target};
use serde::Deserialize;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// A shipped scenario.
pub struct Drill {
    /// The name of the scenario and of its file.
    pub name: String,
    own_timings: bool,
    pub needs_lab: bool,
    /// Whether it harms Redis, and therefore needs its own server.
    pub needs_redis: bool,
    /// Whether clients must not notice its fault.
    pub is_unnoticed: bool,
}

/// The fields of a scenario that this module reads.
#[derive(Deserialize)]
struct Scenario {
    name: String,
    #[serde(default)]
    guards: Guards,
    #[serde(default)]
    topology: Topology,
    #[serde(default)]
    limits: Limits,
}

#[derive(Default, Deserialize)]
struct Limits {
    broken_attempts: Option<u32>,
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

/// All files in `scenarios/`, in the order of their names.
fn read() -> Result<Vec<Scenario>, TaskError> {
    let folder = root().join("scenarios");
    let failed = |path: &Path, source| TaskError::File {
        path: path.to_owned(),
        source,
    };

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

/// Returns every drill, in the order of their names.
pub fn all() -> Result<Vec<Drill>, TaskError> {
    let drill = |scenario: Scenario| Drill {
        needs_lab: scenario.guards.network.as_deref() == Some("lab"),
        needs_redis: scenario.guards.store.as_deref() == Some("own-redis"),
        own_timings: scenario.topology.profile.is_some(),
        is_unnoticed: scenario.limits.broken_attempts == Some(0),
        name: scenario.name,
    };
    Ok(read()?.into_iter().map(drill).collect())
}

impl Drill {
    /// Usual duration of one run, with its return to a healthy cluster.
    pub const fn run_time(&self) -> Duration {
        Duration::from_secs(if self.needs_lab { 24 } else { 10 })
    }

    /// Builds `twinsite drill run NAME`, which uses a lab if it can. Its reports go to the target
    /// folder.
    pub fn as_operator(&self, program: &Path, profile: &str, runs: u32) -> Command {
        let mut command = self.command(program, ["drill", "run"], profile, runs);
        command.arg("--reports").arg(target().join("drills"));
        command
    }

    /// Builds `twinsite demo --scenario NAME`, on loopback addresses, and with the embedded store
    /// if possible.
    pub fn in_demo(&self, program: &Path, profile: &str, runs: u32) -> Command {
        let mut command = self.command(program, ["demo", "--scenario"], profile, runs);
        command.args((!self.needs_redis).then_some("--embedded"));
        command
    }

    fn command(&self, program: &Path, words: [&str; 2], profile: &str, runs: u32) -> Command {
        let mut command = Command::new(program);
        command
            .args(words)
            .args([&self.name, "--json", "--runs", &runs.to_string()]);
        if !self.own_timings {
            command.args(["--profile", profile]);
        }
        command
    }
}
