//! Arguments of `twinsite drill`.

use crate::commands::arguments::{ClientArguments, ProfileArgument};
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;
use twinsite_lab::random::MINUTES;
use twinsite_model::FloatingIpName;

/// `drill`.
#[derive(Debug, Subcommand)]
pub enum DrillCommand {
    /// List the built-in scenarios
    #[command(after_help = "Examples:
  twinsite drill list
  twinsite drill list --json | jq -r '.[] | select(.needs_lab) | .name'")]
    List(DrillListArguments),
    /// Validate scenario files and report every error with file, line and key
    #[command(after_help = "Examples:
  twinsite drill check scenarios/*.toml
  twinsite drill check my.toml --json
  # For validation and completion in editors
  twinsite schema scenario > scenario.schema.json

The exit code is 2 if a file is invalid.")]
    Check(CheckFilesArguments),
    /// Run a scenario on a test cluster, or planned moves on the live cluster, and report the
    /// effect on clients
    Run(RunArguments),
    /// Inject random faults generated from a seed, repairing each before the next
    Random(RandomArguments),
    /// Abort the running drill; it runs its cleanup steps and writes its report
    #[command(after_help = "Examples:
  twinsite drill abort
  twinsite drill abort --live --reason 'a big meeting begins'

Without --live, this aborts the drill on this machine and waits until it has ended. Its verdict is
`aborted`, and the observations up to that point are audited.")]
    Abort(AbortDrillArguments),
    /// List saved drill reports
    #[command(after_help = "Examples:
  twinsite drill history
  twinsite drill history --json | jq '.[] | select(.verdict != \"pass\") | .id'
  # Drills recorded by the live cluster
  twinsite drill history --live")]
    History(HistoryArguments),
    /// Show a saved drill report
    Report(ReportArguments),
}

/// Selects the live cluster instead of a test cluster.
#[derive(Debug, Clone, Args)]
pub struct LiveArguments {
    /// Use the live (production) cluster instead of a test cluster
    #[arg(long)]
    pub live: bool,
    /// With --live: client file with node addresses and certificates [default: ./client.toml, then
    /// /etc/twinsite/client.toml, then the running demo's]
    #[arg(long, env = "TWINSITE_CLIENT", value_name = "FILE")]
    pub client: Option<PathBuf>,
}

impl LiveArguments {
    /// Returns the connection options.
    pub fn client(&self, json: bool) -> ClientArguments {
        ClientArguments {
            client: self.client.clone(),
            json,
        }
    }
}

/// Location of the report archive.
#[derive(Debug, Clone, Args)]
pub struct ArchiveArguments {
    /// Folder of the reports
    #[arg(
        long,
        env = "TWINSITE_REPORTS",
        value_name = "DIR",
        help = "Folder of the reports [default: $XDG_STATE_HOME/twinsite/drills, else \
             ~/.local/state/twinsite/drills]"
    )]
    pub reports: Option<PathBuf>,
}

/// `drill list`.
#[derive(Debug, Args)]
pub struct DrillListArguments {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// `drill check`.
#[derive(Debug, Args)]
pub struct CheckFilesArguments {
    /// Scenario files to validate
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Options of a drill's test cluster.
#[derive(Debug, Clone, Args)]
pub struct ClusterArguments {
    /// Run in a lab, with a network namespace for every host [default: as root, if a lab can be
    /// created]
    #[arg(long, conflicts_with_all = ["no_lab", "redis"])]
    pub lab: bool,
    /// Run as plain processes on loopback addresses
    #[arg(long)]
    pub no_lab: bool,
    /// Timing profile [default: the scenario's, or lan; wan beside a demo on a small machine]
    #[arg(long, value_enum)]
    pub profile: Option<ProfileArgument>,
    /// Let the nodes themselves store which instance hosts each room, without Redis
    #[arg(long)]
    pub embedded: bool,
    /// Use this Redis instead of starting one; the drill then runs on loopback addresses
    #[arg(long, value_name = "URL", conflicts_with = "embedded")]
    pub redis: Option<String>,
    /// Write the cluster's files and logs to this folder and keep them; otherwise they are
    /// temporary, in TMPDIR if set, or in memory if there is room
    #[arg(long, value_name = "DIR")]
    pub keep: Option<PathBuf>,
}

/// Output options for the report.
#[derive(Debug, Clone, Args)]
pub struct OutcomeArguments {
    /// Report archive
    #[command(flatten)]
    pub archive: ArchiveArguments,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
    /// Also write the report to this file as JUnit XML
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// Also write the report to this file as HTML
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

/// `drill run`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Run a built-in scenario in a test cluster
  twinsite drill list
  sudo twinsite drill run site-loss
  twinsite drill run owner-frozen --no-lab --runs 20
  twinsite drill run switchover --profile wan \\
    --junit junit.xml --html report.html
  # Rehearse on the live cluster
  twinsite drill run switchover-and-back --live --plan
  twinsite drill run switchover-and-back --live
  twinsite drill run my-drill.toml --live --on wit-1

The drill starts a test cluster with clients, runs the scenario and its cleanup steps, and stops
the cluster. After one Ctrl-C, or `twinsite drill abort`, the drill skips to the cleanup steps
and writes its report. A second Ctrl-C exits immediately.

With --live, the drill injects no faults and only runs planned moves on the live cluster. A live
drill checks its preconditions (guards) first, aborts when a limit is exceeded, and then runs its
cleanup steps. A live drill runs on a node, so Ctrl-C only stops the display. Use
`twinsite drill abort --live` to stop the drill.

Exit codes: 0 all checks passed; 1 a check failed, or the drill was aborted; 2 invalid usage or
file; 5 a time limit was missed while this machine stalled (verdict `disturbed`), so run the
drill again.")]
pub struct RunArguments {
    /// Name of a built-in scenario, or a .toml file
    #[arg(value_name = "NAME|FILE")]
    pub scenario: String,
    /// Number of times to run the scenario
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub runs: u32,
    /// Test cluster options
    #[command(flatten)]
    pub cluster: ClusterArguments,
    /// Report options
    #[command(flatten)]
    pub outcome: OutcomeArguments,
    /// Live cluster options
    #[command(flatten)]
    pub live: LiveRunArguments,
}

/// A drill on the live cluster.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "On the live cluster")]
pub struct LiveRunArguments {
    /// Run on the live (production) cluster instead of a test cluster
    #[arg(
        long,
        conflicts_with_all = ["lab", "no_lab", "profile", "embedded", "redis", "keep", "runs"]
    )]
    pub live: bool,
    /// Client file with node addresses and certificates [default: ./client.toml, then
    /// /etc/twinsite/client.toml, then the running demo's]
    #[arg(long, env = "TWINSITE_CLIENT", value_name = "FILE")]
    pub client: Option<PathBuf>,
    /// Print the steps and any unmet preconditions (guards), without running the drill
    #[arg(long, requires = "live")]
    pub plan: bool,
    /// Name of the floating IP to move; needed if the cluster has several
    #[arg(long, value_name = "NAME", requires = "live")]
    pub ip: Option<FloatingIpName>,
    /// Node that runs and measures the drill [default: the witness if a provider routes the
    /// address, else the first node that responds]
    #[arg(long, value_name = "NODE", requires = "live")]
    pub on: Option<String>,
}

/// `drill random`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sudo twinsite drill random --minutes 10
  sudo twinsite drill random --seed 4711 --minutes 30
  twinsite drill random --seed 4711 --minutes 5 --print > random-4711.toml

The same seed, minutes and cluster produce the same faults. The scenario is saved with the report.")]
pub struct RandomArguments {
    /// Seed for the random faults [default: a new one, which is printed]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Approximate duration in minutes
    #[arg(long, value_name = "M", default_value_t = 5, value_parser = minutes)]
    pub minutes: u32,
    /// Print the generated scenario without running it
    #[arg(long)]
    pub print: bool,
    /// Test cluster options
    #[command(flatten)]
    pub cluster: ClusterArguments,
    /// Report options
    #[command(flatten)]
    pub outcome: OutcomeArguments,
}

fn minutes(text: &str) -> Result<u32, String> {
    let minutes = text
        .parse()
        .ok()
        .filter(|minutes| MINUTES.contains(minutes));
    minutes.ok_or_else(|| format!("use {} to {}", MINUTES.start(), MINUTES.end()))
}

/// `drill abort`.
#[derive(Debug, Args)]
pub struct AbortDrillArguments {
    /// Report archive
    #[command(flatten)]
    pub archive: ArchiveArguments,
    /// Cluster selection
    #[command(flatten)]
    pub live: LiveArguments,
    /// Reason to record in the drill history
    #[arg(long, value_name = "TEXT", requires = "live", default_value = "")]
    pub reason: String,
}

/// `drill history`.
#[derive(Debug, Args)]
pub struct HistoryArguments {
    /// Report archive
    #[command(flatten)]
    pub archive: ArchiveArguments,
    /// Cluster selection
    #[command(flatten)]
    pub live: LiveArguments,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Output format of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReportFormat {
    /// Human-readable text
    Text,
    /// The complete report, for programs
    Json,
    /// JUnit XML, with one test case per check
    Junit,
    /// A self-contained page with the timeline drawn to scale
    Html,
}

impl ReportArguments {
    /// Returns the selected output format.
    pub fn format(&self) -> ReportFormat {
        if self.json {
            ReportFormat::Json
        } else {
            self.format
        }
    }
}

/// `drill report`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite drill report
  twinsite drill report --format html -o report.html
  twinsite drill report 20261128T104421Z-site-loss --format json \\
    | jq '.runs[].gap_ms'
  # From the records of the live cluster
  twinsite drill report 1234 --live")]
pub struct ReportArguments {
    /// Report id from `drill history` [default: the newest]
    pub id: Option<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t = ReportFormat::Text)]
    pub format: ReportFormat,
    /// Same as --format json
    #[arg(long, conflicts_with = "format")]
    pub json: bool,
    /// Write the report to this file instead of standard output
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Report archive
    #[command(flatten)]
    pub archive: ArchiveArguments,
    /// Cluster selection
    #[command(flatten)]
    pub live: LiveArguments,
}
