//! A private network on this machine. It has a namespace for every host and one for the clients, a bridge for
//! every site, and a user-space WAN between the sites ([`links`]).
//!
//! Addresses behave as they do between machines: a floating IP is added to an interface, resolved by ARP and
//! taken over. Resources are named `twinsite-lab-PID-HOST`, so that the next lab can find and remove the
//! leftovers of a killed one. Needs root, `ip` (iproute2) and `/dev/net/tun`.
//!
//! Every host has `eth0` in the public network and `eth1` in the private one. Both networks are built alike:
//!
//! ```text
//!            clients ── br0 ──┬─────────────┐
//!                            site0         site1     bridges, in the clients' namespace
//!                           ╱  │  ╲       ╱  │  ╲
//!                       hosts  │  hosts     wan1     a namespace each
//!                             wan0 ─────────┘        frames from TAP to TAP
//! ```
//!
//! Bridge port isolation separates a site's client uplink from its WAN port. Traffic between sites therefore
//! has only one path, and WAN faults do not affect the clients' path.
//!
//! The clients' namespace is also the router, which filters source addresses. The witness's site is part of
//! the private network only. Its hosts reach the public network through the router, as clients do.

mod disk;
mod echo;
mod fault;
mod filter;
pub mod host_kernel;
pub mod leftovers;
mod links;
mod ports;
mod prober;
pub mod process_identity;
mod resolver;
#[cfg(test)]
mod tests;
mod topology;

pub use fault::NetworkFault;
pub use leftovers::remove_leftovers;
pub use prober::{PROBE_EVERY, Prober};

use crate::layout::{DOMAIN, Layout, host_prefix};
use crate::wan::{Direction, LinkShape};
pub(crate) use disk::Disk;
use links::Links;
use parking_lot::Mutex;
use ports::HostFaults;
use resolver::Resolver;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use twinsite_model::{ClusterName, SiteName};

/// Where `ip netns` keeps its names.
const NAMES: &str = "/run/netns";
/// The device that creates TAPs.
const TUN: &str = "/dev/net/tun";
const PREFIX: &str = "twinsite-lab-";
/// The namespace of the clients and the bridge.
pub const CLIENTS: &str = "clients";
/// The public interface of every host.
pub const INTERFACE: &str = "eth0";
/// The private interface of every host.
pub const PRIVATE_INTERFACE: &str = "eth1";

/// An error in creating or operating a lab.
#[derive(Debug, thiserror::Error)]
pub enum LabError {
    /// The process does not run as root.
    #[error(
        "a lab creates network namespaces, which needs root: run it with sudo, or without a lab, on loopback \
         addresses (`twinsite demo`, `twinsite drill run --no-lab`)"
    )]
    NotRoot,
    /// A program is missing.
    #[error(
        "a lab needs `{program}`: install the package `{package}`, or run without a lab, on loopback addresses \
         (`twinsite demo`, `twinsite drill run --no-lab`)"
    )]
    Missing {
        /// The program.
        program: &'static str,
        /// Debian's package.
        package: &'static str,
    },
    /// TAP devices are not available.
    #[error(
        "a lab needs TAP devices, but cannot use {TUN}: {0}; load the module `tun`, or run without a lab, on \
         loopback addresses (`twinsite demo`, `twinsite drill run --no-lab`)"
    )]
    NoTaps(io::Error),
    /// A command failed.
    #[error("`{command}`: {problem}")]
    Command {
        /// The command line.
        command: String,
        /// The command's error output.
        problem: String,
    },
    /// A namespace cannot be entered.
    #[error("{}: {source}", path.display())]
    Enter {
        /// The namespace's file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A host's kernel cannot be queried.
    #[error("the kernel of host {host} cannot be queried: {source}")]
    Ask {
        /// The host.
        host: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The links between the sites cannot be created, or have stopped.
    #[error("the links between the sites of the lab do not work: {0}")]
    Link(String),
    /// The DNS server cannot be started.
    #[error("the DNS server of the lab cannot start: {0}")]
    Resolver(io::Error),
    /// A host's resolver cannot be configured.
    #[error("cannot write the resolver's settings to {}: {source}; a lab needs a writable /etc/netns", folder.display())]
    ResolverFiles {
        /// The host's folder.
        folder: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// There is no such host.
    #[error("there is no host {0} in this lab")]
    NoHost(String),
    /// The hosts cannot be probed.
    #[error("the hosts of the lab cannot be probed for the floating address: {0}")]
    Prober(String),
    /// There is no such link.
    #[error("there is no link {from} -> {to}")]
    NoLink {
        /// The site that sends.
        from: SiteName,
        /// The site that receives.
        to: SiteName,
    },
}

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
    /// Creates the network for a layout whose network mode is [`crate::layout::NetworkMode::LabNetwork`].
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

    /// Moves this thread into the clients' namespace. Threads and processes that it starts inherit the namespace.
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

    /// Returns the name of the lab's cluster.
    pub fn cluster(&self) -> &ClusterName {
        &self.layout.cluster
    }

    /// Returns all hosts. The clients' host is last.
    pub fn hosts(&self) -> &[LabHost] {
        &self.hosts
    }

    /// Removes the leftovers of a killed holder from every host: the address and the rules that block it.
    pub fn clear_hosts(&self, floating: IpAddr) -> Result<(), LabError> {
        let floating = host_prefix(floating);
        for host in self.hosts.iter().filter(|host| host.site.is_some()) {
            let address = ["-netns", &host.namespace, "address", "flush", "dev", INTERFACE, "to", &floating];
            run("ip", &address)?;
            flush_firewall(&host.name)?;
        }
        Ok(())
    }

    /// Sets the shaping of traffic from one site to another. Clients still reach every host.
    pub(crate) fn set_link(&self, from: &SiteName, to: &SiteName, shape: LinkShape) -> Result<(), LabError> {
        let missing = || LabError::NoLink { from: from.clone(), to: to.clone() };
        self.links.as_ref().ok_or_else(missing)?.direction(from, to)?.set(shape);
        Ok(())
    }

    /// Returns the shaping of traffic from one site to another.
    pub(crate) fn link(&self, from: &SiteName, to: &SiteName) -> LinkShape {
        let direction = self.links.as_ref().and_then(|links| links.direction(from, to).ok());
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

/// A host of the lab.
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
    let hosts = members(layout).map(|(name, site, ip)| (name, Some(site), layout.public_address(ip)));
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
fn members(layout: &Layout) -> impl Iterator<Item = (&str, &SiteName, IpAddr)> {
    let nodes = layout.nodes.iter().map(|node| (node.name.as_str(), &node.site, node.ip));
    let instances = layout.instances.iter().filter(|one| one.beside.is_none());
    let instances = instances.map(|one| (one.name.as_str(), &one.site, one.address.ip()));
    nodes.chain(instances).chain(layout.sites.last().map(|site| (REDIS, site, layout.redis().ip())))
}

/// A host's namespace, in the lab of this process.
fn namespace(host: &str) -> String {
    format!("{PREFIX}{}-{host}", std::process::id())
}

/// Wraps a command so that it runs on a host of this process's lab.
pub fn on_host(host: &str, command: &tokio::process::Command) -> tokio::process::Command {
    let command = command.as_std();
    let mut there = tokio::process::Command::new("ip");
    there.args(["netns", "exec", &namespace(host)]).arg(command.get_program()).args(command.get_args());
    // With `LOCALDOMAIN`, glibc bypasses this machine's nscd. No host of a lab reaches this machine's proxy.
    there.env("LOCALDOMAIN", DOMAIN).env("NO_PROXY", "*");
    if let Some(folder) = command.get_current_dir() {
        there.current_dir(folder);
    }
    there
}

/// The host of the cluster's own Redis.
pub const REDIS: &str = "redis";

/// Checks that a lab can be created here. The error names the missing requirement.
pub fn require() -> Result<(), LabError> {
    require_root()?;
    let (program, package) = ("ip", "iproute2");
    if Command::new(program).arg("-V").stdout(Stdio::null()).stderr(Stdio::null()).status().is_err() {
        return Err(LabError::Missing { program, package });
    }
    File::options().read(true).write(true).open(TUN).map_err(LabError::NoTaps)?;
    Ok(())
}

/// Checks that this process runs as root, which labs require.
pub fn require_root() -> Result<(), LabError> {
    if rustix::process::geteuid().is_root() { Ok(()) } else { Err(LabError::NotRoot) }
}

/// Moves this thread into the named network namespace. Threads and processes that it starts inherit the namespace.
pub fn enter(namespace: &str) -> Result<(), LabError> {
    let path = Path::new(NAMES).join(namespace);
    let entered = File::open(&path)
        .and_then(|file| Ok(move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?));
    entered.map_err(|source| LabError::Enter { path, source })
}

/// Changes kernel settings in one namespace.
fn set(namespace: &str, settings: &[(&str, &str)]) -> Result<(), LabError> {
    let change = || {
        enter(namespace)?;
        settings.iter().try_for_each(|(setting, value)| {
            std::fs::write(setting, value)
                .map_err(|source| LabError::Enter { path: PathBuf::from(setting), source })
        })
    };
    // Use a separate thread, because a thread stays in the namespace that it has entered.
    std::thread::scope(|scope| scope.spawn(change).join()).unwrap_or_else(|_| {
        let source = io::Error::other("the thread in the host's namespace panicked");
        Err(LabError::Enter { path: Path::new(NAMES).join(namespace), source })
    })
}

/// Checks that `nft` is installed. Only some faults need it.
fn require_nft() -> Result<(), LabError> {
    let (program, package) = ("nft", "nftables");
    let status = Command::new(program).arg("-v").stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.map(drop).map_err(|_| LabError::Missing { program, package })
}

/// Removes all packet filter rules on a host, as a firewall restart does.
pub(crate) fn flush_firewall(host: &str) -> Result<(), LabError> {
    require_nft()?;
    run("ip", &["netns", "exec", &namespace(host), "nft", "flush", "ruleset"])
}

/// Adds or removes a rule that drops traffic to a port at a host's public interface, as a careless rule would.
pub(crate) fn set_port_closed(host: &str, port: u16, closed: bool) -> Result<(), LabError> {
    let rules = if closed {
        format!(
            "add table inet careless; add chain inet careless in {{ type filter hook input priority 0; }}; \
             add rule inet careless in iifname {INTERFACE} tcp dport {port} drop"
        )
    } else {
        "delete table inet careless".to_owned()
    };
    run("ip", &["netns", "exec", &namespace(host), "nft", &rules])
}

/// Bind-mounts a file over another for one process only. `ip netns exec` has given the process its own mount namespace.
pub(crate) fn bind_for(pid: u32, file: &Path, over: &Path) -> Result<(), LabError> {
    let (pid, file, over) = (pid.to_string(), file.to_string_lossy(), over.to_string_lossy());
    run("nsenter", &["--mount", "--target", &pid, "mount", "--bind", &file, &over])
}

/// Removes such a bind mount.
pub(crate) fn unbind_for(pid: u32, over: &Path) -> Result<(), LabError> {
    run("nsenter", &["--mount", "--target", &pid.to_string(), "umount", &over.to_string_lossy()])
}

/// Runs several `ip` commands in one namespace, in a single process.
fn batch(namespace: &str, commands: &[String]) -> Result<(), LabError> {
    feed("ip", &["-netns", namespace, "-batch", "-"], &commands.join("\n"))
}

fn run(program: &str, arguments: &[&str]) -> Result<(), LabError> {
    feed(program, arguments, "")
}

/// Runs a program to completion, with `input` on its standard input.
fn feed(program: &str, arguments: &[&str], input: &str) -> Result<(), LabError> {
    let failed = |problem: String| LabError::Command {
        command: std::iter::once(program).chain(arguments.iter().copied()).collect::<Vec<_>>().join(" "),
        problem,
    };
    let ended = || -> io::Result<_> {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input.as_bytes())?;
        }
        child.wait_with_output()
    };
    let output = ended().map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failed(String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")))
    }
}
