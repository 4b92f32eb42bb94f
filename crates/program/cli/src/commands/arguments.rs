//! Arguments that several commands share, and those of the small commands.

use clap::{Args, ValueEnum};
use std::path::PathBuf;
use twinsite_model::spec::HumanDuration;
use twinsite_model::{FloatingIpName, UpstreamName};
use twinsite_node_config::telemetry::LogFormat;

/// Connection and output options.
#[derive(Debug, Clone, Args)]
pub struct ClientArguments {
    /// Client file with node addresses and certificates [default: ./client.toml, then
    /// /etc/twinsite/client.toml, then the running demo's]
    #[arg(long, env = "TWINSITE_CLIENT", value_name = "FILE")]
    pub client: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// A query without arguments of its own.
#[derive(Debug, Args)]
pub struct QueryArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
}

/// `status`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite status
  twinsite status --json | jq .floating_ips
  twinsite status --watch

Start here in an outage. The first line says whether clients are served. Each problem follows
with its remedy. The owner is the node that answers for a floating IP. `twinsite explain` gives
the reasons for the cluster's decisions.")]
pub struct StatusArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Print the status again whenever it changes
    #[arg(long)]
    pub watch: bool,
    /// Show the state that the contacted node has stored; this needs no quorum, but may be outdated
    #[arg(long)]
    pub local: bool,
}

/// `watch`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite watch
  twinsite watch --since 1042 --json")]
pub struct WatchArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Also print the past changes after this revision, the number after `r` in each line
    #[arg(long, value_name = "REVISION")]
    pub since: Option<u64>,
}

/// `explain`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite explain
  twinsite explain --ip public --json

The owner is the node that answers for a floating IP. The output also ranks the nodes that could
take over, and says why the other nodes could not.")]
pub struct ExplainArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Explain only this floating IP
    #[arg(long, value_name = "NAME")]
    pub ip: Option<FloatingIpName>,
}

/// `switchover` and `failover`.
#[derive(Debug, Args)]
pub struct MoveArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Name of the floating IP to move; needed if the cluster has several
    #[arg(long, value_name = "NAME")]
    pub ip: Option<FloatingIpName>,
    /// Site or node that gets the floating IP [default: the node that the cluster ranks first]
    #[arg(long, value_name = "SITE|NODE")]
    pub to: Option<String>,
    /// Print the steps, safety rules and expected outage without moving the address
    #[arg(long)]
    pub plan: bool,
    /// Move even if this safety rule forbids the move; --plan lists the rules. Can be repeated
    #[arg(long = "override", value_name = "RULE")]
    pub overrides: Vec<String>,
    /// Return as soon as the move has started
    #[arg(long)]
    pub no_wait: bool,
}

/// `switchover`.
#[derive(Debug, Args)]
pub struct SwitchoverArguments {
    #[command(flatten)]
    pub common: MoveArguments,
    /// Close the open connections, so that their clients reconnect to the new owner
    #[arg(long)]
    pub close: bool,
    /// Empty all other sites for maintenance: move their clients, every floating IP and the primary
    /// Redis, and close their fixed entrances (public addresses that cannot move)
    #[arg(long, requires = "to", conflicts_with_all = ["ip", "plan", "no_wait"])]
    pub empty: bool,
    /// With --empty: how long meetings, and the clients of a fixed entrance, may stay before they
    /// must reconnect
    #[arg(
        long,
        value_name = "DURATION",
        value_parser = duration,
        default_value = "10m",
        requires = "empty"
    )]
    pub within: HumanDuration,
    /// Undo --empty: open every entrance and upstream, and move each address to its preferred site
    #[arg(long = "return", conflicts_with_all = ["ip", "to", "plan", "no_wait", "empty"])]
    pub returns: bool,
}

/// `abort`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite abort
  twinsite abort --ip public --reason 'wrong site'

A move can be aborted until the address itself moves. After that, the move continues to its end.")]
pub struct AbortArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Name of the floating IP that is moving; needed if the cluster has several
    #[arg(long, value_name = "NAME")]
    pub ip: Option<FloatingIpName>,
    /// Reason that the cluster records with this action
    #[arg(long, default_value = "")]
    pub reason: String,
}

/// `node` and `guardian`.
#[derive(Debug, Args)]
pub struct NodeArguments {
    /// Node configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/twinsite/node.toml")]
    pub config: PathBuf,
    /// Log format
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub log: LogFormat,
}

/// `reload`.
#[derive(Debug, Args)]
pub struct ReloadArguments {
    /// Node configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/twinsite/node.toml")]
    pub config: PathBuf,
}

/// `check`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # A cluster.toml or node.toml, on any machine
  twinsite check meet/cluster.toml
  # The files of a node, and this host
  twinsite check --config node.toml
  # Also the network, once the other nodes are running
  twinsite check --config node.toml --network
  # The hosts of a running cluster, from any machine
  twinsite check --all
  # The timing profiles that a running cluster supports
  twinsite check --timing
  twinsite check --timing --profile region")]
pub struct CheckArguments {
    /// A cluster.toml or node.toml to check; this needs neither the node's host nor a running
    /// cluster
    #[arg(value_name = "FILE", conflicts_with_all = ["config", "all"])]
    pub file: Option<PathBuf>,
    /// Node configuration file to check, together with this host
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Also connect to every remote port that this host needs: other nodes, upstreams, the
    /// session store
    #[arg(long, requires = "config")]
    pub network: bool,
    /// Print the rules that the timing values must satisfy, and which timing profiles the running
    /// cluster supports
    #[arg(long)]
    pub timing: bool,
    /// Timing profile to check when --config is not given: lan, region or wan
    #[arg(long, default_value = "wan")]
    pub profile: String,
    /// Ask all running nodes about their hosts, and list the differences between them
    #[arg(long, conflicts_with_all = ["config", "timing"])]
    pub all: bool,
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
}

/// `recover`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite recover --config node.toml --lost gra-1 --lost gra-2 --lost wit-1
  twinsite recover --config node.toml --lost gra-1 --lost gra-2 --lost wit-1 \\
    --attest-power-off gra-1,gra-2,wit-1

If you can bring the missing nodes back, do that instead. Otherwise switch the lost hosts off,
stop twinsite-node on one surviving host, run this command there, and start twinsite-node again.

The survivor becomes the only member, and rejects all other nodes until you replace them with
`twinsite members replace`. Changes that only the lost nodes had stored are lost.")]
pub struct RecoverArguments {
    /// Configuration file of the surviving node
    #[arg(long, value_name = "FILE", default_value = "/etc/twinsite/node.toml")]
    pub config: PathBuf,
    /// Name of a lost voter; repeat for every voter except the survivor
    #[arg(long, value_name = "NODE", required = true)]
    pub lost: Vec<String>,
    /// Confirm that the lost nodes are powered off, so that the survivor need not wait for their
    /// leases to expire; list every lost node again
    #[arg(long, value_name = "NODE,NODE", value_delimiter = ',')]
    pub attest_power_off: Vec<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// `demo`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite demo
  twinsite demo --scenario site-loss --profile wan
  twinsite demo --scenario owner-frozen --runs 20 --json
  twinsite demo --list")]
pub struct DemoArguments {
    /// Run this scenario, print its report and exit
    #[arg(long, value_name = "NAME")]
    pub scenario: Option<String>,
    /// List the scenarios that --scenario accepts
    #[arg(long)]
    pub list: bool,
    /// Timing profile [default: the scenario's, or lan; wan on a small or busy machine]
    #[arg(long, value_enum)]
    pub profile: Option<ProfileArgument>,
    /// Number of times to run the scenario
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub runs: u32,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
    /// Use this Redis instead of starting one
    #[arg(long, value_name = "URL", conflicts_with = "embedded")]
    pub redis: Option<String>,
    /// Let the nodes themselves store which instance hosts each room, without Redis
    #[arg(long)]
    pub embedded: bool,
    /// Give every host a network namespace and put the floating IP on a real interface (needs root)
    #[arg(long, conflicts_with = "redis")]
    pub lab: bool,
    /// Use IPv6 instead of IPv4 in the lab
    #[arg(long, requires = "lab")]
    pub ipv6: bool,
    /// Folder for the cluster's files [default: a temporary folder, removed on exit]
    #[arg(long, value_name = "DIR")]
    pub directory: Option<PathBuf>,
}

/// A timing profile on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ProfileArgument {
    /// Fast recovery, for sites about a millisecond apart
    Lan,
    /// A lease below one second, for sites up to about 20 ms apart
    Region,
    /// Longer timeouts, for sites on a wide-area network
    Wan,
}

impl From<ProfileArgument> for twinsite_model::Profile {
    fn from(profile: ProfileArgument) -> Self {
        match profile {
            ProfileArgument::Lan => Self::Lan,
            ProfileArgument::Region => Self::Region,
            ProfileArgument::Wan => Self::Wan,
        }
    }
}

/// `compare-failover`.
#[derive(Debug, Args)]
pub struct CompareArguments {
    /// Number of runs for each system and failure cause
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub runs: u32,
    /// Test only this system; can be repeated
    #[arg(long, value_name = "NAME")]
    pub system: Vec<String>,
    /// Test only this failure cause; can be repeated
    #[arg(long, value_name = "NAME")]
    pub cause: Vec<String>,
}

/// `meeting-instance`.
#[derive(Debug, Args)]
pub struct MeetingArguments {
    /// Address to listen on
    #[arg(long)]
    pub listen: std::net::SocketAddr,
    /// Name of the instance
    #[arg(long)]
    pub name: UpstreamName,
    /// File that holds the media address to announce
    #[arg(long)]
    pub announced_file: PathBuf,
    /// File that selects the response mode: well, slow, errors, wrong or truncated
    #[arg(long)]
    pub answers_file: Option<PathBuf>,
    /// Redis that stores logins; without it, logins are not available
    #[arg(long)]
    pub redis: Option<std::net::SocketAddr>,
    /// Exit when standard input closes
    #[arg(long)]
    pub exit_with_stdin: bool,
}

pub(super) fn duration(text: &str) -> Result<HumanDuration, String> {
    humantime::parse_duration(text)
        .map(HumanDuration)
        .map_err(|error| format!("{error}; write it with a unit, as in 30s, 10m or 2h"))
}

/// `twinsite sim`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite sim
  twinsite sim --seeds 20000
  twinsite sim --for 10m
  twinsite sim --seed 4711 --trace
  twinsite sim --seed 4711 --shrink

The real consensus, controller and agents run on simulated clocks, network, disks and kernels. Each seed is
a deterministic run: 20 seconds of faults, then 10 seconds in which the cluster must recover. The exit code
is 1 if a rule was broken, or if a seed did not end.")]
pub struct SimArguments {
    /// Number of seeds to run; unlimited by default with --for
    #[arg(
        long,
        default_value_t = 1_000,
        default_value_if(
            "budget",
            clap::builder::ArgPredicate::IsPresent,
            "18446744073709551615"
        )
    )]
    pub seeds: u64,
    /// Start no further seed after this time, such as 10m
    #[arg(long = "for", value_name = "DURATION", value_parser = duration, conflicts_with = "seed")]
    pub budget: Option<HumanDuration>,
    /// Stop and name the seed if one run takes longer than this
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "2m")]
    pub seed_timeout: HumanDuration,
    /// First seed to run
    #[arg(long, default_value_t = 1)]
    pub first: u64,
    /// Run only this seed
    #[arg(long, conflicts_with_all = ["seeds", "first"])]
    pub seed: Option<u64>,
    /// Print every event of the run
    #[arg(long, requires = "seed")]
    pub trace: bool,
    /// Inject only these faults and operator requests, given by their numbers in the trace
    #[arg(long, requires = "seed", value_delimiter = ',', value_name = "NUMBERS")]
    pub only: Option<Vec<u64>>,
    /// Remove faults while the same rule still breaks, then print how to reproduce the smallest
    /// case
    #[arg(long, requires = "seed")]
    pub shrink: bool,
    /// Number of threads [default: one per core]
    #[arg(long, conflicts_with = "seed")]
    pub threads: Option<usize>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}
