//! Arguments of `twinsite simulate-provider`.

use clap::{Args, Subcommand, ValueEnum};
use std::net::SocketAddr;
use std::path::PathBuf;
use twinsite_node_config::telemetry::LogFormat;
use twinsite_provider_simulator::{Status, TimeScale};

/// `simulate-provider`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Run the example, and print the settings for the nodes
  twinsite simulate-provider ovh
  # Run your own configuration
  twinsite simulate-provider ovh --print-config > simulator.toml
  twinsite simulate-provider ovh --config simulator.toml --time-scale 10
  # In another terminal: show the routes, tasks and faults, and add a fault
  twinsite simulate-provider status
  twinsite simulate-provider fault add down for=10m")]
pub struct SimulateProviderArguments {
    /// Folder with the simulator's client files, through which the other subcommands reach it
    /// [default: one in /run for root, else in the `XDG_RUNTIME_DIR` or ~/.local/state]
    #[arg(long, global = true, env = "TWINSITE_SIMULATOR", value_name = "DIR")]
    pub directory: Option<PathBuf>,
    /// Subcommand to run
    #[command(subcommand)]
    pub command: SimulateProviderCommand,
}

/// Subcommands of `simulate-provider`.
#[derive(Debug, Subcommand)]
pub enum SimulateProviderCommand {
    /// Simulate the OVH API until Ctrl-C
    #[command(after_help = "Examples:
  twinsite simulate-provider ovh
  twinsite simulate-provider ovh --print-config > simulator.toml
  twinsite simulate-provider ovh --config simulator.toml \\
    --time-scale 10 --seed 7
  sudo twinsite lab shell clients -- \\
    twinsite simulate-provider ovh --config simulator.toml

Like OVH, the simulator rejects a wrong signature, too much clock skew, unknown fields, illegal
destinations and missing permissions. A simulated move takes 20 to 90 seconds. If a [[server]]
has `via`, the simulator sets real kernel routes to that address, which needs root.")]
    Ovh(SimulatorArguments),
    /// Simulate the Hetzner Robot API until Ctrl-C
    #[command(after_help = "Examples:
  twinsite simulate-provider hetzner-robot
  twinsite simulate-provider hetzner-robot --config simulator.toml \\
    --time-scale 10

As at Hetzner, a move call returns once the address is routed, and the limit is 50 moves per hour.
--time-scale speeds up moves, but does not shorten that hour.")]
    HetznerRobot(SimulatorArguments),
    /// Show the routing of addresses, the tasks and the injected faults
    #[command(after_help = "Examples:
  twinsite simulate-provider status
  twinsite simulate-provider status --json \\
    | jq '.tasks[] | select(.status == \"doing\")'")]
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Inject or clear faults in the running simulator
    #[command(subcommand)]
    Fault(FaultCommand),
    /// End a stuck task, as the provider's support would
    #[command(after_help = "Examples:
  # Cancel the task
  twinsite simulate-provider end-task 100000001
  # Route the address, and complete the task
  twinsite simulate-provider end-task 100000001 done")]
    EndTask {
        /// Task number, as shown by `status`
        task: u64,
        /// Final status of the task
        #[arg(value_enum, default_value_t = TaskEnd::Cancelled)]
        status: TaskEnd,
    },
}

/// Subcommands of `simulate-provider fault`.
#[derive(Debug, Subcommand)]
pub enum FaultCommand {
    /// Inject a fault
    Add(AddFaultArguments),
    /// Clear one injected fault, or all
    Clear(ClearFaultArguments),
}

/// `simulate-provider fault add`.
#[derive(Debug, Args)]
#[command(after_help = FAULT_KINDS)]
pub struct AddFaultArguments {
    /// Kind of fault, from the list below
    pub kind: String,
    /// Parameters of the fault
    #[arg(value_name = "KEY=VALUE")]
    pub details: Vec<String>,
}

/// `simulate-provider fault clear`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # All faults
  twinsite simulate-provider fault clear
  # One fault, by its number in the status
  twinsite simulate-provider fault clear 3")]
pub struct ClearFaultArguments {
    /// Number of the fault, as shown by `status` [default: all]
    pub number: Option<u64>,
}

/// Help text that lists the kinds of fault.
const FAULT_KINDS: &str = "Kinds:
  unreachable          clients get no answer at all: from=10.88.1.0/24[,...], how=silent|refused
  down                 the gateway answers every call with 503
  silence              calls are read and not answered: percent=30, calls=all|reads|writes
  lost-answers         calls are carried out, and the answer is lost: percent, calls
  errors               status=403|409|429|460|500|502|503|504, percent, calls
  slow                 by=5s, or by=1s..20s, or by='2s, p99 30s'; calls
  rate-limit           most=10 per=1m
  expired-key          key=APPLICATION-KEY or an account; else all
  revoked-permission   action=ip:apiovh:move
  clock                ahead=5m, or behind=5m
  task-times           takes=5m, or as for `slow`
  task-ends            how=customer-error|ovh-error|cancelled|stuck|late|not-routed|routed-later|
                       packets-later|gap, percent, delay
  move-by-hand         address=198.51.100.7, to=SERVER; like a manual move in the provider's console

Every kind accepts after=5m (delay until it starts) and for=10m (duration).

Examples:
  twinsite simulate-provider fault add task-ends how=ovh-error percent=10
  twinsite simulate-provider fault add task-ends how=late percent=5 \\
    delay=3m..10m
  # Only for the callers at one site
  twinsite simulate-provider fault add unreachable from=10.88.1.0/24 for=10m";

/// `simulate-provider ovh` and `hetzner-robot`.
#[derive(Debug, Args)]
pub struct SimulatorArguments {
    /// File with the servers, addresses, provider behaviour and faults [default: an example that
    /// changes no routes]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Print the example configuration and exit
    #[arg(long, conflicts_with = "config")]
    pub print_config: bool,
    /// Address on which the API listens [default: as in the configuration, or 127.0.0.1:8443]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<SocketAddr>,
    /// Speed up the provider's clock by this factor
    #[arg(long, value_name = "NUMBER")]
    pub time_scale: Option<TimeScale>,
    /// Random seed; the same seed and calls give the same results
    #[arg(long)]
    pub seed: Option<u64>,
    /// Log format
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub log: LogFormat,
    /// Print the connection details as JSON
    #[arg(long)]
    pub json: bool,
}

/// Final status of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TaskEnd {
    /// Succeeded: the address is routed
    Done,
    /// Failed, and the customer must act
    CustomerError,
    /// Failed, and the provider must act
    OvhError,
    /// Cancelled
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
