//! What can be typed after `twinsite render`.

use clap::{Args, Subcommand};
use std::path::PathBuf;

/// `render`.
#[derive(Debug, Subcommand)]
pub enum RenderCommand {
    /// The meeting server's config.js for one instance: announcedIp that changes without a restart, and ports of its own
    #[command(after_help = "Examples:
  twinsite render config-js gra-meet-1 --config /etc/twinsite/node.toml > config.js
  twinsite render config-js gra-meet-1 --cluster cluster.toml")]
    ConfigJs(Named),
    /// nftables rules for the host of a node or an instance: what is the cluster's own is closed to everybody else
    #[command(after_help = "Examples:
  twinsite render firewall gra-1 | nft -f -
  twinsite render firewall gra-meet-1 --output /etc/nftables.d")]
    Firewall(Named),
    /// systemd units for a node and its guardian, or for an instance
    #[command(after_help = "Examples:
  twinsite render systemd gra-1 --config /etc/twinsite/node.toml --output /etc/systemd/system
  twinsite render systemd gra-meet-1")]
    Systemd(Named),
    /// What Prometheus must know to find every node
    #[command(after_help = "Examples:
  twinsite render prometheus --output /etc/prometheus/twinsite")]
    Prometheus(Source),
}

/// One node or instance.
#[derive(Debug, Args)]
pub struct Named {
    /// Its name in cluster.toml
    pub name: String,
    /// Of what it is made
    #[command(flatten)]
    pub source: Source,
}

/// Where things are read, and where they go.
#[derive(Debug, Args)]
pub struct Source {
    /// The cluster's specification [default: the one that --config names, ./cluster.toml, /etc/twinsite/cluster.toml]
    #[arg(long, value_name = "FILE")]
    pub cluster: Option<PathBuf>,
    /// The node.toml of the host: for its paths and ports
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Write files into this folder instead of printing
    #[arg(long, value_name = "DIR")]
    pub output: Option<PathBuf>,
}

impl RenderCommand {
    /// Of what it is made.
    pub const fn source(&self) -> &Source {
        match self {
            Self::ConfigJs(of) | Self::Firewall(of) | Self::Systemd(of) => &of.source,
            Self::Prometheus(source) => source,
        }
    }
}
