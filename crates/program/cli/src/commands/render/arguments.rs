//! Arguments of `twinsite render`.

use clap::{Args, Subcommand};
use std::path::PathBuf;

/// `render`.
#[derive(Debug, Subcommand)]
pub enum RenderCommand {
    /// Generate edumeet's config.js for one instance, with its own ports and an
    /// announcedIp that changes without a restart
    #[command(after_help = "Examples:
  twinsite render config-js gra-meet-1 --config /etc/twinsite/node.toml \\
    > config.js
  twinsite render config-js gra-meet-1 --cluster cluster.toml")]
    ConfigJs(RenderHostArguments),
    /// Generate nftables rules for a node's or instance's host that close the cluster's internal
    /// ports to outsiders
    #[command(after_help = "Examples:
  # On a host; the unit twinsite-firewall does this at boot
  twinsite render firewall --managed | nft -f -
  # For the host of an upstream
  twinsite render firewall gra-meet-1 --output /etc/nftables.d")]
    Firewall(FirewallArguments),
    /// Generate systemd units for a node and its guardian, or for an instance
    #[command(after_help = "Examples:
  twinsite render systemd gra-1 --config /etc/twinsite/node.toml \\
    --output /etc/systemd/system
  twinsite render systemd gra-meet-1")]
    Systemd(RenderHostArguments),
    /// Generate a Prometheus scrape configuration for all nodes
    #[command(after_help = "Examples:
  twinsite render prometheus --output /etc/prometheus/twinsite")]
    Prometheus(RenderArguments),
}

/// Arguments that select one node or instance.
#[derive(Debug, Args)]
pub struct RenderHostArguments {
    /// Name of the node or instance in cluster.toml
    pub name: String,
    /// Input and output options
    #[command(flatten)]
    pub source: RenderArguments,
}

/// Arguments of `render firewall`.
#[derive(Debug, Args)]
pub struct FirewallArguments {
    /// Name of the node or instance in cluster.toml [default: the node of this host]
    pub name: Option<String>,
    /// Let the host's node replace the loaded rules after each change of the specification; it
    /// then also loads firewall.nft from the folder of its node.toml
    #[arg(long)]
    pub managed: bool,
    /// Input and output options
    #[command(flatten)]
    pub source: RenderArguments,
}

/// Input files and output folder.
#[derive(Debug, Args)]
pub struct RenderArguments {
    /// Cluster specification [default: the specification of the node in --config, then
    /// ./cluster.toml, then /etc/twinsite/cluster.toml]
    ///
    /// On a host whose node has run, the default is the specification that the cluster has agreed
    /// on.
    #[arg(long, value_name = "FILE")]
    pub cluster: Option<PathBuf>,
    /// Node configuration file to take the host's paths and ports from
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Write files into this folder instead of printing
    #[arg(long, value_name = "DIR")]
    pub output: Option<PathBuf>,
}

impl RenderCommand {
    /// Returns the input and output options.
    pub const fn source(&self) -> &RenderArguments {
        match self {
            Self::ConfigJs(of) | Self::Systemd(of) => &of.source,
            Self::Firewall(of) => &of.source,
            Self::Prometheus(source) => source,
        }
    }
}
