//! Compares the Redis endpoint with a direct connection and with HAProxy in TCP mode. All use the
//! same server and the same `redis-benchmark`, in turn.
//!
//! On a machine with few processors, a proxy takes CPU time from both clients and server.
//! Throughput is therefore measured twice: with normal scheduling, and with a reserved CPU share
//! for each process (the kernel's `SCHED_DEADLINE`). The second models a slower host with one
//! processor per process.

mod far;

use crate::accounting::{cpu_time, ended_children};
use crate::deadline;
use crate::error::BenchError;
use crate::proxies::end;
use crate::results::{ResultFolder, typed_command};
use serde::Serialize;
use std::array::from_fn;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use twinsite_drill::statistics;

/// Number of concurrent clients in throughput measurements.
const CLIENTS: u32 = 50;
/// Each process's reserved share of one processor, per millisecond. Four shares must fit on two
/// processors, and the kernel takes a while to release the share of the previous `redis-benchmark`.
const SHARE: [&str; 6] = [
    "--sched-runtime",
    "300000",
    "--sched-deadline",
    "1000000",
    "--sched-period",
    "1000000",
];
const SESSION_BYTES: u32 = 400;
/// Number of sessions.
const KEYS: u32 = 10_000;
/// The endpoint's socket, in the folder of its configuration.
const SOCKET: &str = "redis.sock";
/// The program that reserves a CPU share. It is part of `util-linux`, which every Debian has.
const CHRT: &str = "chrt";
/// Timeout for a process to start listening.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Usual duration of a measurement for each of `--requests`, as a mean over all cases.
const REQUEST_TIME: Duration = Duration::from_micros(15);
/// Time for one command beyond which a measurement counts as hanging.
const REQUEST_TIME_MAX: Duration = Duration::from_millis(1);

/// `twinsite-bench redis`.
#[derive(clap::Args)]
pub(crate) struct Comparison {
    /// The twinsite binary to measure
    #[arg(long, default_value = "target/release/twinsite")]
    twinsite: PathBuf,
    /// Number of measurements of each access path
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Number of commands per measurement
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(1_000..))]
    requests: u32,
    /// Only load the endpoint, with normal scheduling and without a comparison
    #[arg(long, conflicts_with = "keep")]
    endpoint_only: bool,
    /// Only measure the endpoint with a distant replica
    #[arg(long, conflicts_with_all = ["keep", "json", "endpoint_only"])]
    far_only: bool,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
    /// Write the results to this folder too, as `redis.json` and `redis.md`
    #[arg(long, value_name = "FOLDER", requires = "machine")]
    keep: Option<PathBuf>,
    /// Description of this machine, for the results
    #[arg(long, value_name = "TEXT")]
    machine: Option<String>,
}

impl Comparison {
    pub(crate) fn expected_duration(&self) -> Duration {
        REQUEST_TIME
            * self.requests
            * self.rounds
            * (Case::all().len() * AccessPath::ALL.len()) as u32
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum AccessPath {
    Direct,
    Haproxy,
    Twinsite,
    /// The endpoint, through its Unix socket.
    Socket,
}

impl AccessPath {
    const ALL: [Self; 4] = [Self::Direct, Self::Haproxy, Self::Twinsite, Self::Socket];
}

/// The metric that is measured for each access path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum RedisMetric {
    /// Commands per second, with a reserved CPU share for each process.
    Shares,
    /// Commands per second, with normal scheduling.
    Free,
    /// Latency of a single client.
    Latency,
}

/// A command and its pipeline depth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Case {
    question: RedisMetric,
    command: &'static str,
    depth: u32,
}

impl Case {
    fn all() -> Vec<Self> {
        let with = |question, depths: &'static [u32]| {
            let of = move |depth: &u32| {
                ["SET", "GET"].map(|command| Self {
                    question,
                    command,
                    depth: *depth,
                })
            };
            depths.iter().flat_map(of)
        };
        with(RedisMetric::Shares, &[1, 16])
            .chain(with(RedisMetric::Free, &[1, 16]))
            .chain(with(RedisMetric::Latency, &[1]))
            .collect()
    }

    const fn clients(self) -> u32 {
        match self.question {
            RedisMetric::Shares | RedisMetric::Free => CLIENTS,
            RedisMetric::Latency => 1,
        }
    }
}

/// One measurement of one access path.
#[derive(Debug, Clone, Copy, Serialize)]
struct RedisMeasurement {
    per_second: f64,
    /// The 99th percentile of the latency.
    p99_ms: f64,
    /// CPU time per command of the clients, the proxy and the server, in microseconds.
    processor_us: [f64; 3],
}

/// All rounds, by case and access path.
type Results = BTreeMap<(Case, AccessPath), Vec<RedisMeasurement>>;

/// A child process, stopped on drop.
struct Process(Child);

impl Process {
    fn cpu_time(&self) -> Duration {
        cpu_time(&BTreeSet::from([self.0.id()]))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        end(&mut self.0);
    }
}

/// Builds the command for a program, optionally with a reserved CPU share.
fn program(name: impl AsRef<OsStr>, shares: bool) -> Command {
    if !shares {
        return Command::new(name);
    }
    let mut command = Command::new(CHRT);
    command
        .args(["--reset-on-fork", "--deadline"])
        .args(SHARE)
        .arg("0")
        .arg(name);
    command
}

fn start(mut command: Command, at: SocketAddr) -> Result<Process, BenchError> {
    let name = command.get_program().to_string_lossy().into_owned();
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let mut process = Process(child.map_err(|source| BenchError::Start {
        program: name.clone(),
        source,
    })?);

    let begun = Instant::now();
    while TcpStream::connect_timeout(&at, READY_TIMEOUT).is_err() {
        let why = match process.0.try_wait() {
            Ok(Some(status)) if name == CHRT => {
                format!("it exited ({status}); only root can reserve a CPU share for a process")
            }
            Ok(Some(status)) => format!("it exited ({status})"),
            _ if begun.elapsed() > READY_TIMEOUT => format!("it does not listen at {at}"),
            _ => {
                sleep(Duration::from_millis(10));
                continue;
            }
        };
        return Err(BenchError::Load { program: name, why });
    }
    Ok(process)
}

/// Returns three free ports.
fn ports() -> Result<[SocketAddr; 3], BenchError> {
    let listen = || TcpListener::bind("127.0.0.1:0").map_err(BenchError::io("a port"));
    let held = [listen()?, listen()?, listen()?];
    let address = |listener: &TcpListener| listener.local_addr().map_err(BenchError::io("a port"));
    Ok([address(&held[0])?, address(&held[1])?, address(&held[2])?])
}

/// The address that clients connect to.
enum RedisAddress {
    Port(SocketAddr),
    Socket(PathBuf),
}

/// A server with all its access paths.
struct RedisSetup {
    at: [RedisAddress; 4],
    server: Process,
    haproxy: Option<Process>,
    endpoint: Process,
    _folder: TempDir,
}

impl RedisSetup {
    fn start(comparison: &Comparison, shares: bool) -> Result<Self, BenchError> {
        let folder =
            tempfile::tempdir().map_err(BenchError::io("a folder for the configurations"))?;
        let [direct, haproxy, endpoint] = ports()?;
        let mut server = program("redis-server", shares);
        server.args(["--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]);
        server.args(["--port", &direct.port().to_string()]);

        let server = start(server, direct)?;
        let at = [
            RedisAddress::Port(direct),
            RedisAddress::Port(haproxy),
            RedisAddress::Port(endpoint),
            RedisAddress::Socket(folder.path().join(SOCKET)),
        ];
        let haproxy = (!comparison.endpoint_only)
            .then(|| {
                start(
                    behind_haproxy(folder.path(), haproxy, direct, shares)?,
                    haproxy,
                )
            })
            .transpose()?;

        let twinsite = behind_endpoint(
            &comparison.twinsite,
            folder.path(),
            endpoint,
            &format!("[redis]\nurl = \"redis://{direct}\""),
            shares,
        )?;
        let endpoint = start(twinsite, endpoint)?;
        Ok(Self {
            at,
            server,
            haproxy,
            endpoint,
            _folder: folder,
        })
    }

    /// Returns the CPU time of the exited clients, of this path's proxy, and of the server.
    fn cpu_time(&self, way: AccessPath) -> Result<[Duration; 3], BenchError> {
        let between = match way {
            AccessPath::Direct => None,
            AccessPath::Haproxy => self.haproxy.as_ref(),
            AccessPath::Twinsite | AccessPath::Socket => Some(&self.endpoint),
        };
        let clients = ended_children().map_err(BenchError::io("/proc/self/stat"))?;
        let between = between.map_or(Duration::ZERO, Process::cpu_time);
        Ok([clients, between, self.server.cpu_time()])
    }
}

/// Measures all access paths and prints the results.
pub(crate) fn compare(comparison: &Comparison) -> Result<(), BenchError> {
    if comparison.far_only {
        anstream::println!("{}", far::table(comparison)?);
        return Ok(());
    }

    let free = RedisSetup::start(comparison, false)?;
    let with_shares = (!comparison.endpoint_only)
        .then(|| RedisSetup::start(comparison, true))
        .transpose()?;
    let mut measured = Results::new();

    let folder = ResultFolder::new(comparison.keep.as_deref(), "redis");
    for round in 1..=comparison.rounds {
        for case in Case::all() {
            let ways = if case.question == RedisMetric::Shares {
                with_shares.as_ref()
            } else {
                Some(&free)
            };
            let Some(ways) = ways else { continue };

            for (way, at) in AccessPath::ALL.into_iter().zip(&ways.at) {
                if comparison.endpoint_only
                    && matches!(way, AccessPath::Direct | AccessPath::Haproxy)
                {
                    continue;
                }

                let Case {
                    question,
                    command,
                    depth,
                } = case;
                let rounds = comparison.rounds;
                anstream::eprint!(
                    "round {round}/{rounds}: {question:?}, {command} at depth {depth}, {way:?}: "
                );

                let on_processor = || ways.cpu_time(way);
                let result = measure(case, at, comparison.requests, on_processor)?;
                anstream::eprintln!(
                    "{:.0} a second, p99 {} ms",
                    result.per_second,
                    result.p99_ms
                );
                measured.entry((case, way)).or_default().push(result);
                folder.write(&[("json", &to_json(&measured))])?;
            }
        }
    }

    if comparison.endpoint_only {
        return Ok(());
    }

    drop((free, with_shares));
    let tables = tables(&measured) + &far::table(comparison)?;
    if let Some(machine) = &comparison.machine {
        let rounds = comparison.rounds;
        let command = typed_command();
        let text = format!(
            "Medians of {rounds} rounds on {machine}: `{command}`. Values of {SESSION_BYTES} \
             bytes. Each comparison uses results of the same round.\n\n\
             {tables}"
        );
        folder.write(&[("md", &text)])?;
    }

    anstream::println!(
        "{}",
        if comparison.json {
            to_json(&measured)
        } else {
            tables
        }
    );
    Ok(())
}

fn to_json(measured: &Results) -> String {
    let all = measured.iter().map(
        |((case, way), rounds)| serde_json::json!({ "case": case, "way": way, "rounds": rounds }),
    );
    format!("{:#}", all.collect::<serde_json::Value>())
}

fn behind_haproxy(
    folder: &Path,
    listen: SocketAddr,
    server: SocketAddr,
    shares: bool,
) -> Result<Command, BenchError> {
    let path = folder.join("haproxy.cfg");
    let text = format!(
        "global\n  nbthread 1\n\
         defaults\n  mode tcp\n  timeout connect 1s\n  timeout client 1h\n  timeout server 1h\n\
         listen redis\n  bind {listen}\n  server redis {server} check\n"
    );
    fs::write(&path, text).map_err(BenchError::io("haproxy.cfg"))?;
    let mut command = program("haproxy", shares);
    command.arg("-db").arg("-f").arg(&path);
    Ok(command)
}

/// Builds the endpoint's command, with the example cluster and these tables about Redis.
fn behind_endpoint(
    twinsite: &Path,
    folder: &Path,
    listen: SocketAddr,
    redis: &str,
    shares: bool,
) -> Result<Command, BenchError> {
    let cluster = include_str!("../../../../deploy/example/cluster.toml");
    let cluster = format!("{cluster}\n{redis}\n");
    let node = format!(
        "node = \"gra-1\"\n\
         cluster_file = \"cluster.toml\"\n\
         data = \"data\"\n\n\
         [tls]\n\
         ca = \"-\"\n\
         cert = \"-\"\n\
         key = \"-\"\n\n\
         [redis]\n\
         listen = \"{listen}\"\n\
         socket = \"{SOCKET}\"\n"
    );
    for (name, text) in [("cluster.toml", cluster), ("node.toml", node)] {
        fs::write(folder.join(name), text).map_err(BenchError::io(name))?;
    }

    let mut command = program(twinsite, shares);
    command
        .args(["redis-endpoint", "--config"])
        .arg(folder.join("node.toml"));
    Ok(command)
}

fn measure(
    case: Case,
    at: &RedisAddress,
    requests: u32,
    on_processor: impl Fn() -> Result<[Duration; 3], BenchError>,
) -> Result<RedisMeasurement, BenchError> {
    let mut command = program("redis-benchmark", case.question == RedisMetric::Shares);
    let name = case.command;

    // Send fewer requests without pipelining, because each takes much longer.
    let requests = if case.depth == 1 {
        requests / 4
    } else {
        requests
    };
    let numbers = [
        ("-c", case.clients()),
        ("-d", SESSION_BYTES),
        ("-r", KEYS),
        ("-n", requests),
        ("-P", case.depth),
    ];

    for (option, number) in numbers {
        command.args([option, &number.to_string()]);
    }
    match at {
        RedisAddress::Port(at) => command.args(["-h", "127.0.0.1", "-p", &at.port().to_string()]),
        RedisAddress::Socket(path) => command.arg("-s").arg(path),
    };

    let before = on_processor()?;
    command.args(["-t", &name.to_lowercase(), "--csv"]);
    let output = deadline::output(
        "redis-benchmark",
        &command,
        REQUEST_TIME_MAX * requests + deadline::MARGIN,
    )?;
    let after = on_processor()?;
    let processor_us = from_fn(|part| {
        after[part].saturating_sub(before[part]).as_secs_f64() * 1e6 / f64::from(requests)
    });

    // "test","rps","avg_latency_ms","min_latency_ms","p50_latency_ms","p95_latency_ms","p99_latency_ms","max_latency_ms"
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text
        .lines()
        .find(|line| line.starts_with(&format!("\"{name}\"")));
    let fields: Vec<f64> = line
        .iter()
        .flat_map(|line| line.split(',').skip(1))
        .filter_map(|field| field.trim_matches('"').parse().ok())
        .collect();

    match fields[..] {
        [per_second, _, _, _, _, p99_ms, _] => Ok(RedisMeasurement {
            per_second,
            p99_ms,
            processor_us,
        }),
        _ => {
            let why = format!(
                "unexpected output {text:?}, with error output {:?}",
                String::from_utf8_lossy(&output.stderr)
            );
            Err(BenchError::Load {
                program: "redis-benchmark".to_owned(),
                why,
            })
        }
    }
}

/// Returns the median over all rounds of a function of two access paths. The paths are compared
/// within a round, because the machine's speed varies.
fn median_of_rounds(
    measured: &Results,
    case: Case,
    ways: [AccessPath; 2],
    of: impl Fn(&RedisMeasurement, &RedisMeasurement) -> f64,
) -> f64 {
    let [one, other] = ways.map(|way| measured.get(&(case, way)).map_or(&[][..], Vec::as_slice));
    let rounds = one.iter().zip(other).map(|(one, other)| of(one, other));
    statistics::median(rounds).unwrap_or_default()
}

fn tables(measured: &Results) -> String {
    let mut text = String::new();
    for (question, title) in [
        (
            RedisMetric::Shares,
            "with 0.3 of a processor reserved for each process",
        ),
        (
            RedisMetric::Free,
            "with normal scheduling, where the proxy takes CPU time from the clients and the \
             server",
        ),
    ] {
        text.push_str(&format!(
            "Commands a second of {CLIENTS} clients, {title}:\n\n\
             | | direct | HAProxy | endpoint | to direct | to HAProxy | by its socket | to \
             direct | to HAProxy |\n\
             |---|---|---|---|---|---|---|---|---|\n"
        ));

        for case in Case::all()
            .into_iter()
            .filter(|case| case.question == question)
        {
            let rate = |way| median_of_rounds(measured, case, [way, way], |way, _| way.per_second);
            let to = |way, other| {
                median_of_rounds(measured, case, [way, other], |way, other| {
                    way.per_second / other.per_second
                })
            };
            let [endpoint, socket] = [AccessPath::Twinsite, AccessPath::Socket].map(|way| {
                format!(
                    "{:.0} | {:.2} | {:.2}",
                    rate(way),
                    to(way, AccessPath::Direct),
                    to(way, AccessPath::Haproxy)
                )
            });

            let direct = rate(AccessPath::Direct);
            let haproxy = rate(AccessPath::Haproxy);
            let Case { command, depth, .. } = case;
            text.push_str(&format!(
                "| {command} at depth {depth} | {direct:.0} | {haproxy:.0} | {endpoint} | \
                 {socket} |\n"
            ));
        }
        text.push('\n');
    }

    text.push_str(
        "CPU time per command in microseconds, with normal scheduling, as clients + proxy + \
         server:\n\n\
         | | direct | HAProxy | endpoint | by its socket |\n\
         |---|---|---|---|---|\n",
    );

    for case in Case::all()
        .into_iter()
        .filter(|case| case.question == RedisMetric::Free)
    {
        let [direct, haproxy, endpoint, socket] = AccessPath::ALL.map(|way| {
            let took = |part: usize| {
                median_of_rounds(measured, case, [way, way], |way, _| way.processor_us[part])
            };
            match way {
                AccessPath::Direct => format!("{:.2} + {:.2}", took(0), took(2)),
                _ => format!("{:.2} + {:.2} + {:.2}", took(0), took(1), took(2)),
            }
        });
        let Case { command, depth, .. } = case;
        text.push_str(&format!(
            "| {command} at depth {depth} | {direct} | {haproxy} | {endpoint} | {socket} |\n"
        ));
    }

    text.push('\n');
    text.push_str(
        "p99 latency of a single client, in microseconds:\n\n\
         | | direct | HAProxy | endpoint | added | by its socket | added |\n\
         |---|---|---|---|---|---|---|\n",
    );

    for case in Case::all()
        .into_iter()
        .filter(|case| case.question == RedisMetric::Latency)
    {
        let slowest = |way| median_of_rounds(measured, case, [way, way], |way, _| way.p99_ms * 1e3);
        let added = |way| {
            median_of_rounds(measured, case, [way, AccessPath::Direct], |way, direct| {
                (way.p99_ms - direct.p99_ms) * 1e3
            })
        };
        let [endpoint, socket] = [AccessPath::Twinsite, AccessPath::Socket]
            .map(|way| format!("{:.0} | {:.0}", slowest(way), added(way)));
        let direct = slowest(AccessPath::Direct);
        let haproxy = slowest(AccessPath::Haproxy);
        let command = case.command;
        text.push_str(&format!(
            "| {command} | {direct:.0} | {haproxy:.0} | {endpoint} | {socket} |\n"
        ));
    }

    text
}
