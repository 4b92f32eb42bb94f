//! What can be typed after `twinsite simulate-provider`.

use clap::{Args, Subcommand, ValueEnum};
use std::net::SocketAddr;
use std::path::PathBuf;
use twinsite_host::telemetry::LogFormat;
use twinsite_provider_simulator::{Status, TimeScale};

/// `simulate-provider`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite simulate-provider ovh                           an example; says how a node uses it, and what to try
  twinsite simulate-provider ovh --print-config > simulator.toml
  twinsite simulate-provider ovh --config simulator.toml --time-scale 10
  twinsite simulate-provider status                        in another terminal: routes, tasks, troubles
  twinsite simulate-provider trouble down for=10m")]
pub struct SimulateProviderArguments {
    /// The simulator's folder: what clients need, and how it is reached by the other commands [default: one in /run for
    /// root, else in the `XDG_RUNTIME_DIR` or ~/.local/state]
    #[arg(long, global = true, env = "TWINSITE_SIMULATOR", value_name = "DIR")]
    pub directory: Option<PathBuf>,
    /// What to do
    #[command(subcommand)]
    pub command: SimulateProviderCommand,
}

/// What can be done.
#[derive(Debug, Subcommand)]
pub enum SimulateProviderCommand {
    /// Imitate the API of OVH, until Ctrl-C
    #[command(after_help = "Examples:
  twinsite simulate-provider ovh
  twinsite simulate-provider ovh --print-config > simulator.toml
  twinsite simulate-provider ovh --config simulator.toml --time-scale 10 --seed 7
  sudo twinsite lab shell clients -- twinsite simulate-provider ovh --config simulator.toml

It refuses what OVH refuses: a wrong signature, a clock too far off, unknown fields, destinations that are not legal,
missing permissions. Moves are tasks that take 20 to 90 seconds. Where a [[server]] has `via`, routed addresses really
go there, by routes of the kernel, which needs root.")]
    Ovh(SimulatorArguments),
    /// Imitate Hetzner's Robot, until Ctrl-C
    #[command(after_help = "Examples:
  twinsite simulate-provider hetzner-robot
  twinsite simulate-provider hetzner-robot --config simulator.toml --time-scale 10

As at Hetzner a move is answered when the address is routed, and only 50 are taken in an hour; --time-scale makes that
hour pass faster too.")]
    HetznerRobot(SimulatorArguments),
    /// Show where addresses are routed, the tasks, and what is wrong
    #[command(after_help = "Examples:
  twinsite simulate-provider status
  twinsite simulate-provider status --json | jq '.tasks[] | select(.status == \"doing\")'")]
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Make something go wrong
    #[command(after_help = TROUBLES)]
    Trouble {
        /// What, by its name
        kind: String,
        /// What more is to be said of it
        #[arg(value_name = "KEY=VALUE")]
        details: Vec<String>,
    },
    /// End one trouble, or all
    #[command(after_help = "Examples:
  twinsite simulate-provider heal                          all
  twinsite simulate-provider heal 3                        as `status` numbers them")]
    Heal {
        /// Which
        number: Option<u64>,
    },
    /// End a task that is stuck, as the provider's people do
    #[command(after_help = "Examples:
  twinsite simulate-provider end-task 100000001            cancelled
  twinsite simulate-provider end-task 100000001 done       routes the address first")]
    EndTask {
        /// Its number
        task: u64,
        /// How it ends
        #[arg(value_enum, default_value_t = TaskEnd::Cancelled)]
        status: TaskEnd,
    },
}

/// The kinds of trouble. `OVERVIEW.md` of the crate has the same list.
const TROUBLES: &str = "Kinds:
  unreachable          clients get no answer at all: from=10.88.1.0/24[,...], how=silent|refused
  down                 the gateway answers 503 for everybody
  silence              calls are read and not answered: percent=30, calls=all|reads|writes
  lost-answers         calls are carried out, and the answer is lost: percent, calls
  errors               status=403|409|429|460|500|502|503|504, percent, calls
  slow                 by=5s, or by=1s..20s, or by='2s, p99 30s'; calls
  rate-limit           most=10 per=1m
  expired-key          key=APPLICATION-KEY or an account; else all
  revoked-permission   action=ip:apiovh:move
  clock                ahead=5m, or behind=5m
  task-times           takes=5m, or as for `slow`
  task-ends            how=customer-error|ovh-error|cancelled|stuck|late|not-routed|routed-later, percent, delay
  move-by-hand         address=198.51.100.7, to=SERVER; as by somebody at the provider's console

Each takes after=5m (when it begins) and for=10m (how long it lasts).

Examples:
  twinsite simulate-provider trouble unreachable from=10.88.1.0/24 for=10m      one site does not reach the provider
  twinsite simulate-provider trouble task-ends how=ovh-error percent=10
  twinsite simulate-provider trouble task-ends how=late percent=5 delay=3m..10m";

/// `simulate-provider ovh` and `hetzner-robot`.
#[derive(Debug, Args)]
pub struct SimulatorArguments {
    /// Servers, addresses, habits and troubles [default: an example that routes nothing]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Print the example, to begin with, and do nothing
    #[arg(long, conflicts_with = "config")]
    pub print_config: bool,
    /// Where the API is reached [default: as in the configuration, or 127.0.0.1:8443]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<SocketAddr>,
    /// Let the provider's clock run so many times as fast
    #[arg(long, value_name = "NUMBER")]
    pub time_scale: Option<TimeScale>,
    /// What all chance follows from: the same number and calls give the same fates
    #[arg(long)]
    pub seed: Option<u64>,
    /// How log lines look
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub log: LogFormat,
    /// Print how it is reached as JSON
    #[arg(long)]
    pub json: bool,
}

/// How a task ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TaskEnd {
    /// Well: the address is routed
    Done,
    /// The customer shall do something
    CustomerError,
    /// The provider's people shall do something
    OvhError,
    /// Called off
    Cancelled,
}

impl From<TaskEnd> for Status {
    fn from(end: TaskEnd) -> Self {
        match end {
            TaskEnd::Done => Self::Done,
            TaskEnd::CustomerError => Self::CustomerError,
            TaskEnd::OvhError => Self::OvhError,
            TaskEnd::Cancelled => Self::Cancelled,
        }
    }
}
