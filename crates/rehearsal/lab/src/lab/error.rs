//! Errors of the lab's network.

use std::io;
use std::path::PathBuf;
use twinsite_model::SiteName;

/// The device that creates TAPs.
pub(super) const TUN: &str = "/dev/net/tun";

/// An error in creating or operating a lab.
#[derive(Debug, thiserror::Error)]
pub enum LabError {
    /// The process does not run as root.
    #[error(
        "a lab creates network namespaces, which needs root: run it with sudo, or without a \
         lab, on loopback addresses (`twinsite demo`, `twinsite drill run --no-lab`)"
    )]
    NotRoot,
    /// A program is missing.
    #[error(
        "a lab needs `{program}`: install the package `{package}`, or run without a lab, on \
         loopback addresses (`twinsite demo`, `twinsite drill run --no-lab`)"
    )]
    Missing {
        program: &'static str,
        /// Debian's package.
        package: &'static str,
    },
    /// TAP devices are not available.
    #[error(
        "a lab needs TAP devices, but cannot use {TUN}: {0}; load the module `tun`, or run \
         without a lab, on loopback addresses (`twinsite demo`, `twinsite drill run --no-lab`)"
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
        source: io::Error,
    },
    /// A host's kernel cannot be queried.
    #[error("the kernel of host {host} cannot be queried: {source}")]
    Ask { host: String, source: io::Error },
    /// The links between the sites cannot be created, or have stopped.
    #[error("the links between the sites of the lab do not work: {0}")]
    Link(String),
    /// The DNS server cannot be started.
    #[error("the DNS server of the lab cannot start: {0}")]
    Resolver(io::Error),
    /// A host's resolver cannot be configured.
    #[error(
        "cannot write the resolver's settings to {}: {source}; a lab needs a writable /etc/netns",
        folder.display()
    )]
    ResolverFiles {
        /// The host's folder.
        folder: PathBuf,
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
