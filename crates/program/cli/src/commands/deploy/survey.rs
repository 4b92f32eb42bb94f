//! The facts about a host, as the function `survey` of `host.sh` prints them.

use super::package::Package;
use super::script::Script;
use super::ssh::Connection;
use super::wanted::WantedHost;

pub(super) const NODE: &str = "twinsite-node";
pub(super) const GUARDIAN: &str = "twinsite-guardian";
pub(super) const ENDPOINT: &str = "twinsite-redis-endpoint";
pub(super) const FIREWALL: &str = "twinsite-firewall";
pub(super) const REDIS: &str = "redis-server@twinsite";

/// Lines of a key and its values. A key may occur in several lines.
pub(super) struct Survey(pub(super) String);

impl Survey {
    /// Examines a host, without changing it.
    pub(super) fn take(
        connection: &Connection,
        wanted: &WantedHost,
        packages: &[Package],
    ) -> Result<Self, String> {
        let mut script = Script::of("survey", &[&wanted.data_directory]);
        for file in &wanted.files {
            script.call("survey_file", &[&file.key(), &file.path()]);
        }
        for package in packages {
            script.call("survey_version", &[&package.version]);
        }
        connection.run(&script).map(Self)
    }

    pub(super) fn values(&self, key: &str) -> Vec<&str> {
        let lines = self.0.lines().filter_map(|line| line.split_once(' '));
        lines
            .filter(|(found, _)| *found == key)
            .flat_map(|(_, values)| values.split_whitespace())
            .collect()
    }

    pub(super) fn value(&self, key: &str) -> Option<&str> {
        self.values(key).first().copied()
    }

    pub(super) fn lists(&self, key: &str, value: &str) -> bool {
        self.values(key).contains(&value)
    }

    pub(super) fn is_active(&self, unit: &str) -> bool {
        self.lists("active", unit)
    }

    pub(super) fn is_listening(&self, port: u16) -> bool {
        self.lists("listening", &format!("{port:04X}"))
    }

    /// Whether the host's node has ever stored the specification of a cluster.
    pub(super) fn has_joined(&self) -> bool {
        self.lists("has", "specification")
    }

    /// Whether `deploy` has begun to copy files to this host.
    pub(super) fn was_deployed(&self) -> bool {
        self.value("recorded-files").is_some()
    }
}
