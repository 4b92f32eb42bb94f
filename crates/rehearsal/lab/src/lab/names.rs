//! The names of a lab's hosts, namespaces and interfaces.

use crate::layout::{DOMAIN, Layout};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use twinsite_drill::process_name::REDIS;
use twinsite_model::SiteName;

/// Where `ip netns` keeps its names.
pub(super) const NAMES: &str = "/run/netns";

pub(super) const PREFIX: &str = "twinsite-lab-";

/// The namespace of the clients and the bridge.
pub const CLIENTS: &str = "clients";

/// The public interface of every host.
pub const INTERFACE: &str = "eth0";

/// The private interface of every host.
pub const PRIVATE_INTERFACE: &str = "eth1";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LabHost {
    /// The host's name: that of its node or meeting instance, `redis` or `clients`.
    pub name: String,
    /// The host's site; `None` for the clients.
    pub site: Option<SiteName>,
    /// The host's public address.
    pub address: IpAddr,
    /// The host's namespace, as named in `ip netns`.
    pub namespace: String,
}

/// Returns the hosts of this process's lab for a layout. The clients' host is last.
pub fn places(layout: &Layout) -> Vec<LabHost> {
    let hosts =
        members(layout).map(|(name, site, ip)| (name, Some(site), layout.public_address(ip)));
    let all = hosts.chain([(CLIENTS, None, layout.gateway().ip)]);
    let place = |(name, site, address): (&str, Option<&SiteName>, _)| LabHost {
        name: name.to_owned(),
        site: site.cloned(),
        address,
        namespace: namespace(name),
    };
    all.map(place).collect()
}

/// Returns the name, site and private address of every host except the clients'.
pub(super) fn members(layout: &Layout) -> impl Iterator<Item = (&str, &SiteName, IpAddr)> {
    let nodes = layout
        .nodes
        .iter()
        .map(|node| (node.name.as_str(), &node.site, node.ip));
    let instances = layout.instances.iter().filter(|one| one.beside.is_none());
    let instances = instances.map(|one| (one.name.as_str(), &one.site, one.address.ip()));
    nodes.chain(instances).chain(
        layout
            .sites
            .last()
            .map(|site| (REDIS, site, layout.redis().ip())),
    )
}

/// A host's namespace, in the lab of this process.
pub(super) fn namespace(host: &str) -> String {
    format!("{PREFIX}{}-{host}", std::process::id())
}

/// Wraps a command so that it runs on a host of this process's lab.
pub fn on_host(host: &str, command: &tokio::process::Command) -> tokio::process::Command {
    let command = command.as_std();
    let mut there = tokio::process::Command::new("ip");
    there
        .args(["netns", "exec", &namespace(host)])
        .arg(command.get_program())
        .args(command.get_args());

    // With `LOCALDOMAIN`, glibc bypasses this machine's nscd. No host of a lab reaches this
    // machine's proxy.
    there.env("LOCALDOMAIN", DOMAIN).env("NO_PROXY", "*");
    if let Some(folder) = command.get_current_dir() {
        there.current_dir(folder);
    }
    there
}
