//! What `twinsite upstream` and `members` can be told.

use super::arguments::{ClientArguments, QueryArguments, duration};
use super::founding::address as invitation_address;
use clap::{Args, Subcommand};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use twinsite_model::spec::HumanDuration;
use twinsite_model::{NodeName, UpstreamName};

/// `upstream`.
#[derive(Debug, Subcommand)]
pub enum UpstreamCommand {
    /// List upstreams with the cluster's verdict and the evidence
    #[command(after_help = "Examples:
  twinsite upstream list
  twinsite upstream list --json")]
    List(QueryArguments),
    /// Let an upstream run empty: live rooms stay, new ones go elsewhere
    #[command(after_help = "Examples:
  twinsite upstream drain gra-meet-1
  twinsite upstream drain gra-meet-1 --deadline 2h")]
    Drain(DrainArguments),
    /// End a drain
    #[command(after_help = "Examples:
  twinsite upstream undrain gra-meet-1")]
    Undrain(DrainArguments),
}

/// `upstream drain` and `undrain`.
#[derive(Debug, Args)]
pub struct DrainArguments {
    /// How the cluster is reached
    #[command(flatten)]
    pub client: ClientArguments,
    /// The upstream
    pub upstream: UpstreamName,
    /// When it should be empty, from now
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub deadline: Option<HumanDuration>,
}

/// `members`.
#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// List members, who votes, who leads, and how far each log is
    #[command(after_help = "Examples:
  twinsite members list
  twinsite members list --json")]
    List(QueryArguments),
    /// Add a node: it receives the log first, and gets its vote when it has caught up
    Add(AddArguments),
    /// Remove a node for good; its id never comes back
    #[command(after_help = "Examples:
  twinsite members remove sbg-2

Refused if the nodes that remain and are heard would be no quorum. At a terminal it asks before it removes the owner of an
address.")]
    Remove(RemoveArguments),
    /// Put a new machine in the place of a dead host: new id, certificate and files
    Replace(ReplaceArguments),
    /// Hand the leadership to a node
    #[command(after_help = "Examples:
  twinsite members lead wit-1")]
    Lead(MemberArguments),
}

/// `members add`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite members add node.toml-fragment.toml     a file with one [[node]] table as in cluster.toml")]
pub struct AddArguments {
    /// How the cluster is reached
    #[command(flatten)]
    pub client: ClientArguments,
    /// A file with one [[node]] table, as in cluster.toml
    pub file: PathBuf,
}

/// `members remove`.
#[derive(Debug, Args)]
pub struct RemoveArguments {
    /// How the cluster is reached
    #[command(flatten)]
    pub client: ClientArguments,
    /// The node, by name or id
    pub node: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

/// `members replace`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite members replace gra-1 --folder meet --listen 10.1.0.9       the new host takes its files from here
  twinsite members replace gra-1 --folder meet --address 10.1.0.7      it has another address

Run it where the cluster's folder is. The new machine has the package and an empty /var/lib/twinsite. Typed again after an
interruption, the command goes on where it was.")]
pub struct ReplaceArguments {
    /// How the cluster is reached [default: with the certificate of an admin in the folder]
    #[command(flatten)]
    pub client: ClientArguments,
    /// The node whose host is lost
    #[arg(value_name = "NODE")]
    pub node: NodeName,
    /// The cluster's folder, as `twinsite init` made it
    #[arg(long, value_name = "FOLDER", default_value = "meet")]
    pub folder: PathBuf,
    /// Address of the new host [default: that of the former one]
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// An address of this machine: wait there for the new host, and give it its files [default port: 7109]
    #[arg(long, value_name = "IP[:PORT]", value_parser = invitation_address)]
    pub listen: Option<SocketAddr>,
    /// How long to wait for it
    #[arg(long = "for", value_name = "TIME", default_value = "15m", value_parser = duration)]
    pub patience: HumanDuration,
    /// Remove the former node even if it is reachable
    #[arg(long, short)]
    pub yes: bool,
}

/// A member by name or number.
#[derive(Debug, Args)]
pub struct MemberArguments {
    /// How the cluster is reached
    #[command(flatten)]
    pub client: ClientArguments,
    /// The node, by name or id
    pub node: String,
}
