#![doc = include_str!("../OVERVIEW.md")]

mod accounting;
mod cases;
mod deadline;
mod error;
mod floor;
mod load;
mod loss;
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

use cases::{CASES, Case, Generator, measure};
use clap::{Parser, Subcommand};
use error::BenchError;
use programs::{Programs, version};
use proxies::{ListenAddresses, ProxyKind, ProxyProcess};
use report::Report;
use results::ResultFolder;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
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
    /// Compare proxies: each alone on processor 0, upstreams and clients on processor 1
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
    /// Run WebSocket clients that wait for echoes
    #[command(hide = true)]
    Echo {
        at: SocketAddr,
        connections: usize,
        bytes: usize,
        seconds: u64,
        #[arg(long)]
        tls: bool,
    },
    /// Run clients that perform a TLS handshake and disconnect
    #[command(hide = true)]
    Handshakes {
        at: SocketAddr,
        seconds: u64,
        #[arg(long)]
        x25519: bool,
    },
    /// Run idle WebSocket clients
    #[command(hide = true)]
    Idle {
        at: SocketAddr,
        connections: usize,
        #[arg(long)]
        tls: bool,
    },
}

#[derive(clap::Args)]
struct Comparison {
    #[command(flatten)]
    programs: Programs,
    /// Number of runs of each case with each proxy
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each measurement, in seconds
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
            Self::Proxy(comparison) => {
                // Starting and stopping a proxy adds a second.
                let each = Duration::from_secs(comparison.seconds + 1);
                Some(each * comparison.rounds * comparison.selection(0).count() as u32)
            }
            Self::Redis(comparison) => Some(comparison.expected_duration()),
            Self::Rush(options) => Some(options.expected_duration()),
            Self::Scale(options) => Some(options.expected_duration()),
            Self::Soak(options) => Some(options.expected_duration()),
            Self::Year(_) => Some(year::EXPECTED_DURATION),
            Self::Loss(options) => Some(options.expected_duration()),
            Self::Floor(_)
            | Self::Upstream { .. }
            | Self::Echo { .. }
            | Self::Handshakes { .. }
            | Self::Idle { .. } => None,
        }
    }
}

impl Comparison {
    /// Returns the measurements of one round. Each round begins with another proxy.
    fn selection(&self, round: u32) -> impl Iterator<Item = (Case, ProxyKind)> {
        let mut proxies = ProxyKind::ALL;
        proxies.rotate_left(round as usize % ProxyKind::ALL.len());
        CASES
            .into_iter()
            .filter(|case| self.case.is_empty() || self.case.iter().any(|name| name == case.name))
            .flat_map(move |case| proxies.map(|peer| (case, peer)))
            .filter(|(case, peer)| case.runs_with(*peer))
            .filter(|(_, peer)| self.proxy.is_empty() || self.proxy.contains(peer))
    }

    /// Writes the results so far, if a folder is given. Returns them as JSON.
    fn save(&self, report: &Report) -> Result<String, BenchError> {
        let json = serde_json::to_string_pretty(report)
            .map_err(|error| BenchError::io("the report")(error.into()))?;
        if let (Some(folder), Some(machine)) = (&self.keep, &self.machine) {
            let command = format!(
                "cargo xtask bench proxy -- --rounds {} --seconds {}",
                self.rounds, self.seconds
            );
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
        Command::Echo {
            at,
            connections,
            bytes,
            seconds,
            tls,
        } => sockets::echo(at, tls, connections, bytes, Duration::from_secs(seconds))
            .map_err(BenchError::io("echo")),
        Command::Handshakes {
            at,
            seconds,
            x25519,
        } => {
            let key_exchange = if x25519 {
                sockets::KeyExchange::X25519
            } else {
                sockets::KeyExchange::Browser
            };
            sockets::handshakes(at, key_exchange, Duration::from_secs(seconds))
                .map_err(BenchError::io("handshakes"))
        }
        Command::Idle {
            at,
            connections,
            tls,
        } => sockets::idle(at, tls, connections).map_err(BenchError::io("idle")),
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
    let folder = tempfile::tempdir().map_err(BenchError::io("a folder for the configurations"))?;
    let places = free_addresses()?;
    let programs = &comparison.programs;
    let folder = folder.path();
    version("taskset", "taskset", "--version")?;

    let generator = version("h2load", "h2load", "--version")?;
    let _upstreams = Generator::start("upstream", &places, &[])?;
    let mut report = Report::default();
    let mut failed = 0;

    // A proxy that cannot run stops the benchmark before its first measurement.
    for proxy in comparison
        .selection(0)
        .map(|(_, proxy)| proxy)
        .collect::<BTreeSet<_>>()
    {
        report.versions.extend(programs.version(proxy).transpose()?);
        ProxyProcess::start(proxy, programs, &places, folder)?;
    }

    report.versions.push(generator);
    anstream::eprintln!("{}", report.versions.join(", "));

    for round in 1..=comparison.rounds {
        for (case, peer) in comparison.selection(round) {
            anstream::eprint!(
                "round {round}/{}: {} {peer}: ",
                comparison.rounds,
                case.name
            );

            match measure(
                case,
                peer,
                programs,
                folder,
                &places,
                Duration::from_secs(comparison.seconds),
            ) {
                Ok(measured) => {
                    anstream::eprintln!("{measured}");
                    report.note(case.name, peer, measured);
                    comparison.save(&report)?;
                }
                Err(error) => {
                    anstream::eprintln!("{error}");
                    failed += 1;
                }
            }
        }
    }

    let json = comparison.save(&report)?;
    if comparison.json {
        anstream::println!("{json}");
    } else {
        anstream::print!("{}", report.table());
    }

    if failed > 0 {
        Err(BenchError::NotAll(failed))
    } else {
        Ok(())
    }
}

/// Finds free ports: two for the proxy, three for the upstreams, and three for twinsite's other
/// listeners.
fn free_addresses() -> Result<ListenAddresses, BenchError> {
    let public = Ipv4Addr::new(127, 0, 0, 10);
    let free = |port| {
        [Ipv4Addr::LOCALHOST, public]
            .iter()
            .all(|ip| TcpListener::bind((*ip, port)).is_ok())
    };

    let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut blocks = (0..100)
        .map(|block| 21_000 + 10 * block)
        .filter(|first| (*first..*first + 8).all(free));
    let first: u16 = blocks
        .next()
        .ok_or_else(|| BenchError::io("ports")(std::io::ErrorKind::AddrInUse.into()))?;
    Ok(ListenAddresses {
        is_tcp: false,
        proxy: (public, first).into(),
        upstreams: [at(first + 3), at(first + 4), at(first + 5)],
    })
}
