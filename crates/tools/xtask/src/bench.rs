//! `cargo xtask bench`: measures twinsite. A comparison runs the other programs in the same run on
//! the same machine.

use crate::child::capture;
use crate::dist::{build_program, build_tool};
use crate::error::{TaskError, describe};
use crate::folders::target;
use crate::prerequisites::lab;
use crate::results::{machine, publish_plots, publish_table, reports, revision, typed_command};
use crate::run::{
    about, cargo, make_folder, output, run, run_within, settle_disk, time_limit, write,
};
use crate::tools::ensure;
use clap::{Args, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Duration of one trial of `bench failover`, with its share of the systems' starts.
const TRIAL_TIME: Duration = Duration::from_secs(12);

/// Arguments of `cargo xtask bench`.
#[derive(Args)]
pub struct BenchArguments {
    /// The build to measure
    #[arg(long, value_enum, default_value = "release")]
    profile: BuildProfile,
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum BuildProfile {
    /// The program that `cargo xtask package` and `cargo install` give. Its complete results
    /// replace those in crates/tools/bench/results
    Release,
    /// The program with link-time and profile-guided optimisation
    Dist,
}

impl BuildProfile {
    /// Builds the program and its tools. Returns their folder.
    fn build(self) -> Result<PathBuf, TaskError> {
        if self == Self::Release {
            return build_release();
        }

        anstream::eprintln!(
            "building with `dist`; with its training, that takes over an hour on two cores"
        );
        build_tool("twinsite-tools")?;
        build_tool("twinsite-bench")?;
        build_program(&[]).map(|_| target().join("dist"))
    }

    /// Builds the programs, and returns the command for one benchmark of `twinsite-bench`.
    fn command(self, name: &str, options: &[String]) -> Result<Command, TaskError> {
        let folder = self.build()?;
        let mut command = Command::new(folder.join("twinsite-bench"));
        command
            .args([name, "--twinsite"])
            .arg(folder.join("twinsite"))
            .args(options)
            .env("TWINSITE_BENCH_COMMAND", typed_command());
        Ok(command)
    }

    /// Updates the manual, which has figures only of the program that its guides install.
    fn publish(self, update: impl FnOnce() -> Result<(), TaskError>) -> Result<(), TaskError> {
        if self == Self::Release {
            update()
        } else {
            Ok(())
        }
    }
}

/// Builds the program and its tools with the profile `release`. Returns their folder.
pub fn build_release() -> Result<PathBuf, TaskError> {
    anstream::eprintln!("building with `release`; a first build takes over 20 min on two cores");
    run(&mut cargo(&[
        "build",
        "--release",
        "--workspace",
        "--no-default-features",
        "--bin=twinsite",
        "--bin=twinsite-tools",
        "--bin=twinsite-bench",
    ]))?;
    Ok(target().join("release"))
}

/// The available benchmarks.
#[derive(Subcommand)]
enum Benchmark {
    /// Compare failover with keepalived in a lab: how long clients wait, and how long two hosts
    /// answer. Needs root; each run of all systems takes about five minutes
    Failover(Failover),
    /// Compare the proxy's cost per request and message with other proxies, in turns on one
    /// processor
    Proxy {
        /// Options for `twinsite-bench proxy`; see its --help
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Compare how soon 9,000 WebSockets return after a crash, beside HAProxy with keepalived.
    /// Needs root
    Rush {
        /// Options for `twinsite-bench rush`; see its --help
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Compare the Redis endpoint with a direct connection and HAProxy
    Redis {
        /// Options for `twinsite-bench redis`; see its --help
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Measure clusters of growing size: upstreams, routes, floating IPs, edge nodes, rooms and
    /// connections. Needs root, and takes about 20 minutes after the build
    Scale {
        /// Options for `twinsite-bench scale`; see its --help
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Measure memory, disk and descriptors in a lab with a fault each minute. Needs root, and
    /// takes two hours
    Soak {
        /// Options for `twinsite-bench soak`; see its --help
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Measure memory and disk over a year's events, in one simulated day
    Year,
    /// Count the needless moves of the profile `region` under packet loss, in the simulation
    Loss {
        /// Options for `twinsite-bench loss`; see its --help
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
}

/// `bench failover`.
#[derive(Args)]
struct Failover {
    /// Number of trials per system and cause
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,
    /// Only this system: keepalived-1s, keepalived-100ms, twinsite-wan, twinsite-region,
    /// twinsite-lan; may be given several times
    #[arg(long, value_name = "NAME")]
    system: Vec<String>,
    /// Only this cause: host-cut, killed, frozen, planned; may be given several times
    #[arg(long, value_name = "NAME")]
    cause: Vec<String>,
    /// Print everything as JSON instead of the table
    #[arg(long)]
    json: bool,
}

/// The saved report.
#[derive(Serialize)]
struct Report<'a> {
    revision: String,
    machine: String,
    keepalived: String,
    /// The command that reproduces it.
    command: String,
    measured: &'a serde_json::Value,
}

/// The fields of a comparison that this module reads.
#[derive(Debug, Deserialize)]
struct Comparison {
    runs: u32,
    lasts_ms: u64,
    probes_apart_max_ms: u64,
    cells: Vec<Cell>,
    failed: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Cell {
    system: String,
    cause: String,
    gap_ms: Numbers,
    return_gap_ms: Numbers,
    two_hosts_ms: Numbers,
    failed_requests: u64,
    failed_attempts: u64,
    trials: Vec<serde::de::IgnoredAny>,
}

#[derive(Debug, Deserialize)]
struct Numbers {
    median: u64,
    max: u64,
}

/// Runs a benchmark, and saves and prints the results.
pub fn measure(arguments: &BenchArguments) -> Result<(), TaskError> {
    make_folder(&reports())?;
    let profile = arguments.profile;

    match &arguments.benchmark {
        Benchmark::Failover(arguments) => failover(profile, arguments),
        Benchmark::Proxy { options } => proxy(profile, options),
        Benchmark::Rush { options } => rush(profile, options),
        Benchmark::Redis { options } => redis(profile, options),
        Benchmark::Scale { options } => clusters(profile, "scale", options),
        Benchmark::Soak { options } => clusters(profile, "soak", options),
        Benchmark::Loss { options } => run_benchmark(
            Command::new(profile.build()?.join("twinsite-bench"))
                .arg("loss")
                .args(options),
        ),
        Benchmark::Year => {
            let mut command = Command::new(profile.build()?.join("twinsite-bench"));
            run_benchmark(command.args(["year", "--keep"]).arg(reports()))?;
            profile.publish(|| publish_plots("year"))
        }
    }
}

/// Runs `twinsite-bench` with a deadline that follows from its own estimate for these options.
fn run_benchmark(command: &mut Command) -> Result<(), TaskError> {
    let estimate = output(
        Command::new(command.get_program())
            .arg("--estimate")
            .args(command.get_args()),
    );
    // Without an estimate the options are wrong, and the run prints the reason.
    let seconds = estimate
        .and_then(|seconds| seconds.parse().ok())
        .unwrap_or_default();
    run_within(command, time_limit(Duration::from_secs(seconds))).map(drop)
}

/// Runs a benchmark that starts real clusters. Only a run without options goes into the manual.
fn clusters(profile: BuildProfile, name: &str, options: &[String]) -> Result<(), TaskError> {
    require(name, &[("redis-server", "redis-server")], options)?;
    if options.is_empty() {
        lab().map_err(|why| TaskError::Failed(format!("bench {name}: {why}")))?;
    }
    run_benchmark(profile.command(name, options)?.arg("--keep").arg(reports()))?;
    if options.is_empty() {
        profile.publish(|| publish_plots(name))
    } else {
        Ok(())
    }
}

fn proxy(profile: BuildProfile, options: &[String]) -> Result<(), TaskError> {
    let packages = [
        ("nginx", "nginx"),
        ("haproxy", "haproxy"),
        ("caddy", "caddy"),
        ("taskset", "util-linux"),
    ];
    require("proxy", &packages, options)?;

    let mut command = profile.command("proxy", options)?;
    // A partial run, or a comparison of two builds, is only printed, not saved.
    if options.iter().any(|option| {
        ["--case", "--proxy", "--baseline"]
            .iter()
            .any(|part| option.starts_with(part))
    }) {
        return run_benchmark(&mut command);
    }

    run_benchmark(
        command
            .arg("--keep")
            .arg(reports())
            .args(["--machine", &machine()]),
    )?;
    profile.publish(|| publish_table("proxy"))
}

fn rush(profile: BuildProfile, options: &[String]) -> Result<(), TaskError> {
    lab().map_err(|why| TaskError::Failed(format!("bench rush: {why}")))?;
    let same = |name| (name, name);
    require(
        "rush",
        &[
            same("haproxy"),
            same("keepalived"),
            same("redis-server"),
            ("nft", "nftables"),
        ],
        options,
    )?;

    run_benchmark(
        profile
            .command("rush", options)?
            .arg("--keep")
            .arg(reports())
            .args(["--machine", &machine()]),
    )?;
    profile.publish(|| publish_table("rush"))
}

/// Fetches the Debian package of each program, unless an option names another build.
fn require(
    benchmark: &str,
    packages: &[(&str, &str)],
    options: &[String],
) -> Result<(), TaskError> {
    let is_given = |program| {
        options
            .iter()
            .any(|option| option.starts_with(&format!("--{program}")))
    };
    match packages
        .iter()
        .find(|(program, package)| !is_given(program) && !ensure(program, package))
    {
        Some((program, _)) => Err(TaskError::Failed(format!(
            "bench {benchmark} needs {program}, which is missing"
        ))),
        None => Ok(()),
    }
}

fn redis(profile: BuildProfile, options: &[String]) -> Result<(), TaskError> {
    require(
        "redis",
        &[
            ("redis-server", "redis-server"),
            ("redis-benchmark", "redis-tools"),
            ("haproxy", "haproxy"),
        ],
        options,
    )?;

    let mut command = profile.command("redis", options)?;
    command
        .arg("--keep")
        .arg(reports())
        .args(["--machine", &machine()]);
    run_benchmark(&mut command)?;
    profile.publish(|| publish_table("redis"))
}

fn failover(profile: BuildProfile, arguments: &Failover) -> Result<(), TaskError> {
    lab().map_err(|why| TaskError::Failed(format!("bench failover: {why}")))?;
    require(
        "failover",
        &[("keepalived", "keepalived"), ("nft", "nftables")],
        &[],
    )?;
    // There are five systems and four causes.
    let count = |names: &[String], all| {
        if names.is_empty() {
            all
        } else {
            names.len() as u32
        }
    };
    let expected =
        TRIAL_TIME * arguments.runs * count(&arguments.system, 5) * count(&arguments.cause, 4);
    anstream::eprintln!("expected duration after the build: {}", about(expected));
    let twinsite = profile.build()?.join("twinsite");
    settle_disk()?;
    let mut command = Command::new(twinsite);
    command.args(["compare-failover", "--runs", &arguments.runs.to_string()]);
    for (option, names) in [
        ("--system", &arguments.system),
        ("--cause", &arguments.cause),
    ] {
        command.args(names.iter().flat_map(|name| [option, name]));
    }
    let program = describe(&command);
    let (status, printed) = capture(&mut command, time_limit(expected))?;
    let unreadable = || TaskError::Ended {
        program: program.clone(),
        status,
    };
    let measured: serde_json::Value = serde_json::from_slice(&printed).map_err(|_| unreadable())?;
    let comparison = Comparison::deserialize(&measured).map_err(|_| unreadable())?;

    let keepalived = keepalived_version();
    let report = Report {
        revision: revision(),
        machine: machine(),
        keepalived: keepalived.clone(),
        command: typed_command(),
        measured: &measured,
    };
    let mut table = table(&comparison, &report.machine, &keepalived);
    table += &format!("\nThe command was `{}`.\n", report.command);
    let json = serde_json::to_string_pretty(&report)
        .map_err(|error| TaskError::Failed(format!("failover.json: {error}")))?;
    write(&reports().join("failover.json"), &json)?;
    write(&reports().join("failover.md"), &table)?;
    if arguments.system.is_empty() && arguments.cause.is_empty() {
        profile.publish(|| publish_table("failover"))?;
    }
    anstream::println!("{}", if arguments.json { &json } else { &table });
    if status.success() {
        return Ok(());
    }
    let why = comparison.failed.join("; ");
    Err(TaskError::Failed(format!(
        "bench failover: some measurements failed: {why}"
    )))
}

fn keepalived_version() -> String {
    // keepalived prints its version on stderr.
    let banner =
        output(Command::new("sh").args(["-c", "keepalived --version 2>&1"])).unwrap_or_default();
    banner
        .split_whitespace()
        .nth(1)
        .unwrap_or("of unknown version")
        .to_owned()
}

/// A table that reads well in a terminal and in a document.
fn table(comparison: &Comparison, machine: &str, keepalived: &str) -> String {
    let header = [
        "cause",
        "system",
        "runs",
        "gap: median",
        "max",
        "at the repair: median",
        "two hosts: median",
        "max",
        "failed requests",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    rows.push(std::array::from_fn(|column| {
        if column < 2 { "---" } else { "---:" }.to_owned()
    }));

    let mut cells: Vec<_> = comparison.cells.iter().collect();
    cells.sort_by_key(|cell| place(&cell.cause));
    for cell in cells {
        rows.push([
            in_words(&cell.cause).to_owned(),
            in_words(&cell.system).to_owned(),
            cell.trials.len().to_string(),
            format!("{} ms", cell.gap_ms.median),
            format!("{} ms", cell.gap_ms.max),
            format!("{} ms", cell.return_gap_ms.median),
            format!("{} ms", cell.two_hosts_ms.median),
            format!("{} ms", cell.two_hosts_ms.max),
            // Clients always fail in an unplanned outage. Only a planned move must have no failed
            // requests.
            if cell.cause == "planned" {
                format!(
                    "{} ({} attempts)",
                    cell.failed_requests, cell.failed_attempts
                )
            } else {
                String::new()
            },
        ]);
    }

    let width = |column: usize| {
        rows.iter()
            .map(|row| row[column].chars().count())
            .max()
            .unwrap_or_default()
    };
    let widths: [usize; 9] = std::array::from_fn(width);
    let mut text = String::new();
    for row in &rows {
        for (column, (cell, width)) in row.iter().zip(widths).enumerate() {
            let fill = " ".repeat(width.saturating_sub(cell.chars().count()));
            let padded = if column < 2 {
                format!("{cell}{fill}")
            } else {
                format!("{fill}{cell}")
            };
            text += &format!("| {padded} ");
        }
        text += "|\n";
    }

    text += &format!(
        "\n\
         Based on {} runs on {machine}; keepalived {keepalived}. Each cause lasts {} s and is \
         then repaired. Gap: the longest time without an answer to a new connection (one every 2 \
         ms), during the fault and then from the repair on. Two hosts: the time in which two \
         hosts answered for the address concurrently, including the repair. Probes to each host \
         every millisecond (at most {} ms apart) measure it. keepalived's hosts keep answering \
         even when keepalived is dead or frozen. Only for `region`, the round trip between any \
         two sites takes 10 ms, and 1 % of the packets are lost in each direction.\n",
        comparison.runs,
        comparison.lasts_ms as f64 / 1_000.0,
        comparison.probes_apart_max_ms
    );
    text
}

/// Returns a cause's position in the table.
fn place(cause: &str) -> usize {
    ["host-cut", "killed", "frozen", "planned"]
        .iter()
        .position(|known| *known == cause)
        .unwrap_or(usize::MAX)
}

fn in_words(name: &str) -> &str {
    match name {
        "host-cut" => "host cut off",
        "killed" => "process killed",
        "frozen" => "process frozen",
        "planned" => "planned move",
        "keepalived-1s" => "keepalived, 1 s",
        "keepalived-100ms" => "keepalived, 100 ms",
        "twinsite-wan" => "twinsite, wan",
        "twinsite-region" => "twinsite, region",
        "twinsite-lan" => "twinsite, lan",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_a_row_for_each_cell_and_equal_lines() {
        let numbers = |median| Numbers {
            median,
            max: median + 2,
        };
        let cell = |cause: &str, median| Cell {
            system: "twinsite-lan".to_owned(),
            cause: cause.to_owned(),
            gap_ms: numbers(median),
            return_gap_ms: numbers(2),
            two_hosts_ms: numbers(0),
            failed_requests: 3,
            failed_attempts: 4,
            trials: vec![serde::de::IgnoredAny; 2],
        };

        let comparison = Comparison {
            runs: 2,
            lasts_ms: 6_000,
            probes_apart_max_ms: 7,
            cells: vec![cell("planned", 5), cell("host-cut", 1_234)],
            failed: Vec::new(),
        };
        let text = table(&comparison, "2 cores", "v2.2.7");
        let lines: Vec<_> = text.lines().collect();
        assert!(
            lines[2].starts_with("| host cut off | twinsite, lan | ")
                && lines[2].contains(" 1236 ms "),
            "{text}"
        );
        assert!(lines[3].ends_with(" 3 (4 attempts) |"), "{text}");

        let lengths: Vec<_> = lines[..4].iter().map(|line| line.chars().count()).collect();
        assert!(lengths.windows(2).all(|pair| pair[0] == pair[1]), "{text}");
        assert!(
            text.contains("Each cause lasts 6 s") && text.contains("at most 7 ms apart"),
            "{text}"
        );
    }
}
