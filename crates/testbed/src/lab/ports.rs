//! The hosts' bridge ports. Disabling one silently cuts a host off.

use super::{LabError, LabNetwork, run};
use std::sync::PoisonError;

impl LabNetwork {
    /// Drops all traffic to and from a host. The host does not notice, because its interface stays up.
    pub fn cut_host(&self, host: &str) -> Result<(), LabError> {
        let place = self.place(host)?;
        self.set_port(place, "disabled")?;
        self.cut.lock().unwrap_or_else(PoisonError::into_inner).insert(place);
        Ok(())
    }

    /// Reconnects a host that was cut off.
    pub fn heal_host(&self, host: &str) -> Result<(), LabError> {
        let place = self.place(host)?;
        self.set_port(place, "forwarding")?;
        self.cut.lock().unwrap_or_else(PoisonError::into_inner).remove(&place);
        Ok(())
    }

    /// Reconnects all hosts that were cut off.
    pub fn heal_hosts(&self) -> Result<(), LabError> {
        let mut hosts = self.hosts.iter().filter(|host| host.site.is_some());
        hosts.try_for_each(|host| self.heal_host(&host.name))
    }

    /// Whether a host is cut off.
    pub fn is_cut(&self, host: &str) -> bool {
        let cut = self.cut.lock().unwrap_or_else(PoisonError::into_inner);
        self.place(host).is_ok_and(|place| cut.contains(&place))
    }

    fn place(&self, host: &str) -> Result<usize, LabError> {
        let place = self.hosts.iter().position(|known| known.name == host && known.site.is_some());
        place.ok_or_else(|| LabError::NoHost(host.to_owned()))
    }

    fn set_port(&self, place: usize, state: &str) -> Result<(), LabError> {
        let clients = self.clients();
        // Use `bridge`, because `ip link set ... type bridge_slave state` is silently ignored.
        run("bridge", &["-netns", &clients, "link", "set", "dev", &port(place), "state", state])
    }
}

/// Returns the commands that attach an isolated port to a bridge. The port is isolated before it comes up,
/// and reaches only ports that are not isolated.
pub(super) fn isolated(port: &str, bridge: &str) -> [String; 3] {
    [
        format!("link set {port} master {bridge}"),
        format!("link set {port} type bridge_slave isolated on"),
        format!("link set {port} up"),
    ]
}

/// Returns the name of a host's bridge port. It uses the host's index, because interface names are short.
pub(super) fn port(host: usize) -> String {
    format!("port{host}")
}
