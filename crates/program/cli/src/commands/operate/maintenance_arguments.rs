//! Arguments of `twinsite upstream` and `twinsite members`.

use crate::commands::administer::bootstrap::address as invitation_address;
use crate::commands::arguments::{ClientArguments, QueryArguments, duration};
use clap::{Args, Subcommand};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use twinsite_model::spec::{HumanDuration, ServerName};
use twinsite_model::{NodeName, SiteName, UpstreamName};

/// `upstream`.
#[derive(Debug, Subcommand)]
pub enum UpstreamCommand {
    /// List the upstreams with their agreed health (verdict) and the nodes' probe results
    #[command(after_help = "Examples:
  twinsite upstream list
  twinsite upstream list --json")]
    List(QueryArguments),
    /// Drain an upstream: existing rooms stay, new rooms go to other instances
    #[command(after_help = "Examples:
  twinsite upstream drain gra-meet-1
  twinsite upstream drain gra-meet-1 --deadline 2h")]
    Drain(DrainArguments),
    /// End a drain, so that the upstream accepts new rooms again
    #[command(after_help = "Examples:
  twinsite upstream undrain gra-meet-1")]
    Undrain(UndrainArguments),
}

impl UpstreamCommand {
    pub(crate) fn client(&self) -> &ClientArguments {
        match self {
            Self::List(arguments) => &arguments.client,
            Self::Drain(arguments) => &arguments.client,
            Self::Undrain(arguments) => &arguments.client,
        }
    }
}

/// `upstream drain`.
#[derive(Debug, Args)]
pub struct DrainArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Name of the upstream
    pub upstream: UpstreamName,
    /// End the remaining connections after this time, if each route of the upstream has a healthy
    /// alternative [default: never]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub deadline: Option<HumanDuration>,
}

/// `upstream undrain`.
#[derive(Debug, Args)]
pub struct UndrainArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Name of the upstream
    pub upstream: UpstreamName,
}

/// `members`.
#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// List members with their Raft role, reachability and log position
    #[command(after_help = "Examples:
  twinsite members list
  twinsite members list --json")]
    List(QueryArguments),
    /// Add a node to the cluster
    Add(AddArguments),
    /// Remove a node permanently; its id cannot be reused
    #[command(after_help = "Examples:
  twinsite members remove sbg-2

The command refuses if the remaining reachable nodes would not be a quorum, a majority of the
voting nodes. At a terminal, the command asks before it removes a node that owns a floating IP or
still keeps connections.")]
    Remove(RemoveArguments),
    /// Replace a dead host with a new machine, which gets a new id, certificate and files
    Replace(ReplaceArguments),
    /// Transfer the leadership to a node
    #[command(after_help = "Examples:
  twinsite members lead wit-1

The leader is the node that makes the cluster's decisions. This command moves no floating IP.")]
    Lead(MemberArguments),
    /// Wait until the connections that a host kept after a move have ended, so that you can reboot
    /// the host
    #[command(after_help = "Examples:
  twinsite switchover --to sbg && twinsite members wait gra-1
  twinsite members wait gra-1 --timeout 30m

The exit code is 1 if the node owns a floating IP, or if the time is up.")]
    Wait(WaitArguments),
    /// Confirm that silent hosts are powered off, so that a successor need not wait for their long
    /// lease
    #[command(after_help = "Examples:
  twinsite members attest-power-off gra-1

`twinsite status` prints this command while a successor waits. First switch the host off, for
example in the hoster's console. If the host still runs, two hosts may answer for one address, and
two Redis servers may accept writes.")]
    AttestPowerOff(AttestArguments),
}

/// `members attest-power-off`.
#[derive(Debug, Args)]
pub struct AttestArguments {
    /// The nodes whose hosts are powered off
    #[arg(value_name = "NODE", required = true)]
    pub nodes: Vec<String>,
    #[command(flatten)]
    pub client: ClientArguments,
}

impl MembersCommand {
    pub(crate) fn client(&self) -> &ClientArguments {
        match self {
            Self::AttestPowerOff(arguments) => &arguments.client,
            Self::List(arguments) => &arguments.client,
            Self::Add(arguments) => &arguments.client,
            Self::Remove(arguments) => &arguments.client,
            Self::Replace(arguments) => &arguments.client,
            Self::Lead(arguments) => &arguments.client,
            Self::Wait(arguments) => &arguments.client,
        }
    }
}

/// `members wait`.
#[derive(Debug, Args)]
pub struct WaitArguments {
    /// Name of the node
    pub node: String,
    /// Longest wait [default: no limit]
    #[arg(long, value_name = "DURATION")]
    pub timeout: Option<humantime::Duration>,
    #[command(flatten)]
    pub client: ClientArguments,
}

/// `members add`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # The new host fetches its files
  twinsite members add --site gra --address 10.1.0.2 --listen 10.1.0.9
  # A file with one [[node]] table as in cluster.toml
  twinsite members add node.toml

With --site, run this command on the machine with the cluster folder. The new node gets the next
free id and name. Its kind, ports, notifications and secrets are copied from another node of its
site. The new node starts to vote when it has copied the cluster's state and reaches the other
voting nodes.")]
pub struct AddArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// File with one [[node]] table, as in cluster.toml
    #[arg(required_unless_present = "site", conflicts_with = "site")]
    pub file: Option<PathBuf>,
    /// Site of the new host
    #[arg(long, value_name = "SITE", requires = "address")]
    pub site: Option<SiteName>,
    /// Address of the new host
    #[arg(long, value_name = "IP", requires = "site")]
    pub address: Option<IpAddr>,
    /// Addresses at which clients reach the new host, for failover by DNS
    #[arg(long, value_name = "IP,...", value_delimiter = ',', requires = "site")]
    pub public: Vec<IpAddr>,
    /// Routing provider's name for the new host
    #[arg(long, value_name = "NAME", requires = "site")]
    pub server: Option<ServerName>,
    /// Cluster folder that `twinsite init` created; if ./meet does not exist, the command looks for
    /// a single cluster folder in the current directory [default: meet]
    #[arg(
        long,
        value_name = "FOLDER",
        default_value_os_t = crate::bootstrap::default_folder(),
        hide_default_value = true
    )]
    pub folder: PathBuf,
    /// Wait on this local address for the new host to join and fetch its files [default port: 7109]
    #[arg(long, value_name = "IP[:PORT]", value_parser = invitation_address, requires = "site")]
    pub listen: Option<SocketAddr>,
    /// Time to wait for the new host to join
    #[arg(long = "for", value_name = "TIME", default_value = "15m", value_parser = duration)]
    pub patience: HumanDuration,
}

/// `members remove`.
#[derive(Debug, Args)]
pub struct RemoveArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Node to remove, by name or id
    pub node: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

/// `members replace`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # The new host fetches its files
  twinsite members replace gra-1 --folder meet --listen 10.1.0.9
  # The new host has another address
  twinsite members replace gra-1 --folder meet --address 10.1.0.7

Run this command on the machine with the cluster folder. The new host needs the package and an
empty /var/lib/twinsite. After an interruption, run the same command again to resume.")]
pub struct ReplaceArguments {
    /// Connection options [default: an admin certificate from the folder]
    #[command(flatten)]
    pub client: ClientArguments,
    /// Node whose host is lost
    #[arg(value_name = "NODE")]
    pub node: NodeName,
    /// Cluster folder that `twinsite init` created; if ./meet does not exist, the command looks for
    /// a single cluster folder in the current directory [default: meet]
    #[arg(
        long,
        value_name = "FOLDER",
        default_value_os_t = crate::bootstrap::default_folder(),
        hide_default_value = true
    )]
    pub folder: PathBuf,
    /// Address of the new host [default: the old host's address]
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// New address of the node's fixed entrance, the public address that belongs to its host
    /// [default: unchanged]
    #[arg(long, value_name = "IP")]
    pub second_address: Option<IpAddr>,
    /// Addresses at which clients reach the new host, for failover by DNS [default: unchanged]
    #[arg(long, value_name = "IP,...", value_delimiter = ',')]
    pub public: Vec<IpAddr>,
    /// Routing provider's name for the new host [default: unchanged]
    #[arg(long, value_name = "NAME")]
    pub server: Option<ServerName>,
    /// Wait on this local address for the new host to join and fetch its files [default port: 7109]
    #[arg(long, value_name = "IP[:PORT]", value_parser = invitation_address)]
    pub listen: Option<SocketAddr>,
    /// Time to wait for the new host to join
    #[arg(long = "for", value_name = "TIME", default_value = "15m", value_parser = duration)]
    pub patience: HumanDuration,
    /// Remove the old node even if it is reachable
    #[arg(long, short)]
    pub yes: bool,
}

/// `members lead`.
#[derive(Debug, Args)]
pub struct MemberArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Node that becomes leader, by name or id
    pub node: String,
}
