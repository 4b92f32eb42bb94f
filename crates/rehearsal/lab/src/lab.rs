//! A private network on this machine. It has a namespace for every host and one for the clients, a
//! bridge for every site, and a user-space WAN between the sites (`links`).
//!
//! Addresses behave as they do between machines: a floating IP is added to an interface, resolved
//! by ARP and taken over. Resources are named `twinsite-lab-PID-HOST`, so that the next lab can
//! find and remove the leftovers of a killed one. Needs root, `ip` (iproute2) and `/dev/net/tun`.
//!
//! Every host has `eth0` in the public network and `eth1` in the private one. Both networks are
//! built alike:
//!
//! ```text
//!            clients ── br0 ──┬─────────────┐
//!                            site0         site1     bridges, in the clients' namespace
//!                           ╱  │  ╲       ╱  │  ╲
//!                       hosts  │  hosts     wan1     a namespace each
//!                             wan0 ─────────┘        frames from TAP to TAP
//! ```
//!
//! Bridge port isolation separates a site's client uplink from its WAN port. Traffic between sites
//! therefore has only one path, and WAN faults do not affect the clients' path.
//!
//! The clients' namespace is also the router, which filters source addresses. The witness's site is
//! part of the private network only. Its hosts reach the public network through the router, as
//! clients do.

mod commands;
mod disk;
mod echo;
mod error;
mod filter;
pub mod host_kernel;
pub mod leftovers;
mod links;
mod names;
mod ports;
mod prober;
mod resolver;
#[cfg(test)]
mod tests;
mod topology;

pub use commands::{enter, require, require_root};
pub use error::LabError;
pub use leftovers::remove_leftovers;
pub use names::{CLIENTS, INTERFACE, LabHost, PRIVATE_INTERFACE, on_host, places};
pub use prober::{PROBE_EVERY, Prober};

use crate::layout::{Layout, host_prefix};
use crate::wan::{Direction, LinkShape};
use commands::{require_nft, run};
pub(crate) use disk::Disk;
use links::Links;
use names::namespace;
use parking_lot::Mutex;
use ports::HostFaults;
use resolver::Resolver;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use twinsite_model::{ClusterName, SiteName};

/// The network namespaces of a cluster. Removed on drop.
#[derive(Debug)]
pub struct LabNetwork {
    layout: Layout,
    hosts: Vec<LabHost>,
    /// The hosts' faults, by the host's index.
    faults: Mutex<BTreeMap<usize, HostFaults>>,
    resolver: Option<Resolver>,
    /// Set from the creation of the namespaces until their removal.
    links: Option<Links>,
}

impl LabNetwork {
    /// Creates the network for a layout whose network mode is `NetworkMode::Lab`.
    pub fn up(layout: &Layout) -> Result<Arc<Self>, LabError> {
        require()?;
        remove_leftovers();
        let mut lab = Self {
            layout: layout.clone(),
            hosts: places(layout),
            faults: Mutex::default(),
            resolver: None,
            links: None,
        };

        // After an error, the drop removes the parts that exist.
        lab.links = Some(topology::create(layout)?);
        lab.resolver = Some(Resolver::start(layout, lab.clients(), &lab.hosts)?);
        Ok(Arc::new(lab))
    }

    /// Moves this thread into the clients' namespace. Threads and processes that it starts inherit
    /// the namespace.
    pub fn enter(&self) -> Result<(), LabError> {
        enter(&self.clients())
    }

    /// Returns the name of the clients' namespace.
    pub fn clients(&self) -> String {
        namespace(CLIENTS)
    }

    /// Starts probing the floating address continuously on every serving host.
    pub fn prober(&self, layout: &Layout) -> Result<Prober, LabError> {
        Prober::start(layout, PROBE_EVERY)
    }

    /// Returns the command prefix that runs a program in the clients' namespace.
    pub fn as_client(&self) -> String {
        format!("ip netns exec {}", self.clients())
    }

    pub fn cluster(&self) -> &ClusterName {
        &self.layout.cluster
    }

    /// Returns all hosts. The clients' host is last.
    pub fn hosts(&self) -> &[LabHost] {
        &self.hosts
    }

    /// Removes the leftovers of a killed holder from every host: the address and the rules that
    /// block it.
    pub fn clear_hosts(&self, floating: IpAddr) -> Result<(), LabError> {
        let floating = host_prefix(floating);
        for host in self.hosts.iter().filter(|host| host.site.is_some()) {
            let address = [
                "-netns",
                &host.namespace,
                "address",
                "flush",
                "dev",
                INTERFACE,
                "to",
                &floating,
            ];
            run("ip", &address)?;
            flush_firewall(&host.name)?;
        }
        Ok(())
    }

    /// Sets the shaping of traffic from one site to another. Clients still reach every host.
    pub(crate) fn set_link(
        &self,
        from: &SiteName,
        to: &SiteName,
        shape: LinkShape,
    ) -> Result<(), LabError> {
        let missing = || LabError::NoLink {
            from: from.clone(),
            to: to.clone(),
        };
        self.links
            .as_ref()
            .ok_or_else(missing)?
            .direction(from, to)?
            .set(shape);
        Ok(())
    }

    /// Returns the shaping of traffic from one site to another.
    pub(crate) fn link(&self, from: &SiteName, to: &SiteName) -> LinkShape {
        let direction = self
            .links
            .as_ref()
            .and_then(|links| links.direction(from, to).ok());
        direction.map(Direction::shape).unwrap_or_default()
    }

    pub(crate) fn bytes_between_sites(&self) -> u64 {
        self.links.as_ref().map_or(0, Links::bytes)
    }

    /// Returns the reason why forwarding between the sites has stopped, if it has.
    pub fn links_ended(&self) -> Option<&str> {
        self.links.as_ref().and_then(Links::ended)
    }
}

impl Drop for LabNetwork {
    fn drop(&mut self) {
        self.links = None;
        self.resolver = None;
        for host in &self.hosts {
            leftovers::remove(&host.namespace);
        }
    }
}

/// Removes all packet filter rules on a host, as a firewall restart does.
pub(crate) fn flush_firewall(host: &str) -> Result<(), LabError> {
    require_nft()?;
    run(
        "ip",
        &["netns", "exec", &namespace(host), "nft", "flush", "ruleset"],
    )
}

/// Adds or removes a rule that drops traffic to a port at a host's public interface, as a careless
/// rule would.
pub(crate) fn set_port_closed(host: &str, port: u16, closed: bool) -> Result<(), LabError> {
    let rules = if closed {
        format!(
            "add table inet careless; add chain inet careless in {{ type filter hook input \
             priority 0; }}; add rule inet careless in iifname {INTERFACE} tcp dport {port} drop"
        )
    } else {
        "delete table inet careless".to_owned()
    };
    run("ip", &["netns", "exec", &namespace(host), "nft", &rules])
}

/// Bind-mounts a file over another for one process only. `ip netns exec` has given the process its
/// own mount namespace.
pub(crate) fn bind_for(pid: u32, file: &Path, over: &Path) -> Result<(), LabError> {
    let pid = pid.to_string();
    let file = file.to_string_lossy();
    let over = over.to_string_lossy();
    run(
        "nsenter",
        &["--mount", "--target", &pid, "mount", "--bind", &file, &over],
    )
}

/// Removes such a bind mount.
pub(crate) fn unbind_for(pid: u32, over: &Path) -> Result<(), LabError> {
    run(
        "nsenter",
        &[
            "--mount",
            "--target",
            &pid.to_string(),
            "umount",
            &over.to_string_lossy(),
        ],
    )
}
