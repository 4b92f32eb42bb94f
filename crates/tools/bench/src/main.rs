#![doc = include_str!("../OVERVIEW.md")]

mod accounting;
mod cases;
mod clients;
mod deadline;
mod error;
mod floor;
mod frames;
mod loss;
mod paired;
mod plot;
mod programs;
mod proxies;
mod redis;
mod report;
mod results;
mod rig;
mod rush;
mod scale;
mod soak;
mod sockets;
mod upstream;
mod usage;
mod year;

use cases::{CASES, Case, Workload};
use clap::{Parser, Subcommand};
use error::BenchError;
use paired::Testbed;
use programs::{Programs, version};
use proxies::ProxyKind;
use report::Report;
use results::{ResultFolder, typed_command};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Parser)]
#[command(about = "Benchmarks of twinsite on this machine")]
struct Arguments {
    /// Only print the expected duration, in seconds
    #[arg(long)]
    estimate: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Compare proxies: in turns on processor 0, with upstreams and clients on processor 1
    Proxy(Comparison),
    /// Compare Redis access paths: direct, through HAProxy, and through the endpoint
    Redis(redis::Comparison),
    /// Compare how soon thousands of WebSockets return after a crash, beside HAProxy with
    /// keepalived; needs root
    Rush(rush::RushOptions),
    /// Measure clusters of growing size
    Scale(scale::ScaleOptions),
    /// Run a cluster in the lab with a fault each minute, and measure its resources; needs root
    Soak(soak::SoakOptions),
    /// Simulate a year's events in one day, and measure the resources
    Year(year::YearOptions),
    /// Simulate `region` with lost packets, and count the needless moves
    Loss(loss::LossOptions),
    /// Run the floor of the comparison of proxies
    #[command(hide = true)]
    Floor(floor::FloorOptions),
    /// Run the upstreams
    #[command(hide = true)]
    Upstream { addresses: Vec<SocketAddr> },
}

#[derive(clap::Args)]
struct Comparison {
    #[command(flatten)]
    programs: Programs,
    /// Number of runs of each case, each with new processes
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of the load on each proxy in a round, in seconds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Only this proxy; may be given several times
    #[arg(long, value_enum)]
    proxy: Vec<ProxyKind>,
    /// Only this case; may be given several times
    #[arg(long, value_parser = CASES.map(|case| case.name))]
    case: Vec<String>,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
    /// Write the results to this folder too, as `proxy.json` and `proxy.md`
    #[arg(long, value_name = "FOLDER", requires = "machine")]
    keep: Option<PathBuf>,
    /// Description of this machine, for the results
    #[arg(long, value_name = "TEXT")]
    machine: Option<String>,
}

impl Command {
    /// Returns the duration of a benchmark on two cores; `None` for one of its child processes.
    fn expected_duration(&self) -> Option<Duration> {
        match self {
            Self::Proxy(comparison) => Some(comparison.expected_duration()),
            Self::Redis(comparison) => Some(comparison.expected_duration()),
            Self::Rush(options) => Some(options.expected_duration()),
            Self::Scale(options) => Some(options.expected_duration()),
            Self::Soak(options) => Some(options.expected_duration()),
            Self::Year(_) => Some(year::EXPECTED_DURATION),
            Self::Loss(options) => Some(options.expected_duration()),
            Self::Floor(_) | Self::Upstream { .. } => None,
        }
    }
}

impl Comparison {
    fn cases(&self) -> impl Iterator<Item = Case> {
        CASES
            .into_iter()
            .filter(|case| self.case.is_empty() || self.case.iter().any(|name| name == case.name))
    }

    fn proxies(&self, case: Case) -> Vec<ProxyKind> {
        let is_selected = |proxy: &ProxyKind| match proxy {
            ProxyKind::Baseline => self.programs.baseline.is_some(),
            _ => self.proxy.is_empty() || self.proxy.contains(proxy),
        };
        ProxyKind::ALL
            .into_iter()
            .filter(is_selected)
            .filter(|proxy| case.runs_with(*proxy))
            .collect()
    }

    fn expected_duration(&self) -> Duration {
        let of_case = |case: Case| {
            let seconds = match case.what {
                Workload::Half(_) | Workload::Open { .. } => 2 * self.seconds,
                Workload::Idle { .. } => 4,
                _ => self.seconds,
            };
            // Starting and stopping a proxy adds a second.
            (seconds + 1) * self.proxies(case).len() as u64
        };
        Duration::from_secs(self.cases().map(of_case).sum()) * self.rounds
    }

    /// Writes the results so far, if a folder is given. Returns them as JSON.
    fn save(&self, report: &Report) -> Result<String, BenchError> {
        let json = serde_json::to_string_pretty(report)
            .map_err(|error| BenchError::io("the report")(error.into()))?;
        if let (Some(folder), Some(machine)) = (&self.keep, &self.machine) {
            let command = typed_command();
            ResultFolder::new(Some(folder), "proxy")
                .write(&[("json", &json), ("md", &report.summary(&command, machine))])?;
        }
        Ok(json)
    }
}

fn main() -> ExitCode {
    let Arguments { estimate, command } = Arguments::parse();
    if let Some(expected) = command.expected_duration() {
        if estimate {
            anstream::println!("{}", expected.as_secs());
            return ExitCode::SUCCESS;
        }
        anstream::eprintln!(
            "expected duration: about {} min",
            expected.as_secs().div_ceil(60)
        );
    }

    // The children inherit this limit.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .ok();

    let ended = match command {
        Command::Proxy(comparison) => compare(&comparison),
        Command::Redis(comparison) => redis::compare(&comparison),
        Command::Rush(options) => rush::compare(&options),
        Command::Floor(options) => floor::serve(&options).map_err(BenchError::io("floor")),
        Command::Scale(options) => scale::run(&options),
        Command::Soak(options) => soak::run(&options),
        Command::Year(options) => year::run(&options),
        Command::Loss(options) => loss::run(&options),
        Command::Upstream { addresses } => {
            upstream::serve(&addresses).map_err(BenchError::io("upstream"))
        }
    };

    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            anstream::eprintln!("twinsite-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn compare(comparison: &Comparison) -> Result<(), BenchError> {
    let programs = &comparison.programs;
    version("taskset", "taskset", "--version")?;
    let testbed = Testbed::new(programs)?;
    let mut report = Report::default();

    // A proxy that cannot run stops the benchmark before its first measurement.
    let proxies = comparison.cases().flat_map(|case| comparison.proxies(case));
    for proxy in proxies.collect::<BTreeSet<_>>() {
        report.versions.extend(programs.version(proxy).transpose()?);
        testbed.check(proxy)?;
    }
    anstream::eprintln!("{}", report.versions.join(", "));

    let lasts = Duration::from_secs(comparison.seconds);
    let rounds = comparison.rounds;
    let mut failed = 0;
    for round in 1..=rounds {
        for case in comparison.cases() {
            for (proxy, result) in testbed.round(case, &comparison.proxies(case), lasts) {
                anstream::eprint!("round {round}/{rounds}: {} {proxy}: ", case.name);
                match result {
                    Ok(measured) => {
                        anstream::eprintln!("{measured}");
                        report.note(case.name, proxy, round, measured);
                    }
                    Err(error) => {
                        anstream::eprintln!("{error}");
                        failed += 1;
                    }
                }
            }
            comparison.save(&report)?;
        }
    }

    let json = comparison.save(&report)?;
    if comparison.json {
        anstream::println!("{json}");
    } else {
        anstream::print!("{}", report.tables());
    }

    if failed > 0 {
        Err(BenchError::NotAll(failed))
    } else {
        Ok(())
    }
}
