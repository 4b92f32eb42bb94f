//! The facts about a host, as the function `survey` of `host.sh` prints them.

use super::package::Package;
use super::script::Script;
use super::ssh::Connection;
use super::wanted::WantedHost;
use std::net::{IpAddr, SocketAddr};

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
        for interface in &wanted.network.interfaces {
            script.call("survey_interface", &[interface]);
        }
        if let Some(redis) = wanted.network.redis {
            let (ip, port) = (redis.ip().to_string(), redis.port().to_string());
            script.call("survey_redis", &[&ip, &port]);
        }
        for package in packages {
            script.call("survey_version", &[&package.version]);
            for relation in &package.dependencies {
                script.call("survey_dependency", &[&package.checksum, relation]);
            }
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
        self.listeners().any(|listener| listener.port() == port)
    }

    /// Whether a listener certainly keeps another from binding this address.
    pub(super) fn is_taken(&self, wanted: SocketAddr) -> bool {
        self.listeners().any(|listener| {
            let covers_all = listener.ip().is_unspecified() || wanted.ip().is_unspecified();
            let overlaps = covers_all && listener.is_ipv4() == wanted.is_ipv4();
            listener == wanted || (overlaps && listener.port() == wanted.port())
        })
    }

    fn listeners(&self) -> impl Iterator<Item = SocketAddr> {
        self.values("socket").into_iter().filter_map(socket_address)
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

/// Reads an address of `/proc/net/tcp`, which has little-endian words of 32 bits.
fn socket_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for word in address.as_bytes().chunks(8) {
        let word = u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok()?;
        bytes.extend(word.to_le_bytes());
    }

    let ip = match <[u8; 4]>::try_from(&*bytes) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&*bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}
