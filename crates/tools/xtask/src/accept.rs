//! `cargo xtask accept`: runs the long checks with their full counts, which takes an hour or more. Each part
//! keeps its report under `target/reports`. An interrupted part resumes, as long as the revision is the same.

use crate::child::capture;
use crate::drills::{self, RUN_TIME};
use crate::error::{TaskError, describe};
use crate::folders::{root, target};
use crate::prerequisites::{self, lab};
use crate::results::{self, reports};
use crate::run::{about, build, cargo, output, run, run_within, settle_disk, time_limit};
use crate::simulate::{timed_sweep, unused_seed};
use crate::test::{nextest, take_skipped};
use crate::tools::found;
use clap::Args;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};
use twinsite_scheduling::CpuIdleInhibitor;

/// Arguments of `cargo xtask accept`.
#[derive(Args)]
pub struct AcceptArguments {
    /// Run only this part: strict, packages, exercises, scenarios, availability, stress, provider, rooms, logins, meetings,
    /// https, kills, overload, freezes, flips, fuzz, models, simulation; all parts if omitted
    name: Option<String>,
    /// Freeze each holder of an address this many times, in the part `freezes`
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    freezes: u32,
    /// Start over, ignoring the results of an earlier run of this revision
    #[arg(long)]
    again: bool,
}

/// Number of consecutive runs of each core drill.
const CORE_RUNS: u32 = 20;
/// Number of consecutive runs of each other drill.
const RUNS: u32 = 5;
/// Number of consecutive runs of each scenario with `twinsite drill run`.
const DRILL_RUNS: u32 = 3;
/// Number of consecutive runs of a lab drill, which takes half a minute on a slow network.
const LAB_RUNS: u32 = 3;

/// Scenarios with a provider whose tasks sometimes fail, stick or end late.
const WITH_A_PROVIDER: [&str; 2] = ["provider-site-loss", "provider-switchover"];
/// Number of consecutive runs of each provider scenario.
const PROVIDER_RUNS: u32 = 100;
/// The same for Hetzner, which allows 50 moves an hour. A run moves the address twice.
const HETZNER_RUNS: u32 = 10;

/// Scenarios in which a healthy standby must take over within the limit of the liveness rule.
const AVAILABILITY: [&str; 9] = [
    "address-taken-out",
    "carrier-lost",
    "gateway-drops-owner",
    "interface-wrong",
    "owners-killed",
    "port-dropped",
    "proxies-and-instances-down",
    "standby-certificate-ended",
    "upstreams-unreachable",
];

/// The scenario in which every path loses packets for a minute. Its 20 runs in the part `availability` take 20 minutes.
const LOSSY: &str = "light-loss-everywhere";

/// The exit code of a drill during which the machine stalled.
const CODE_DISTURBED: i32 = 5;

/// Selects the end-to-end tests.
const E2E: &str = "binary(e2e)";
/// Selects the tests of the package, the image and the playbooks.
const PACKAGES: &str =
    "(binary(e2e) & test(/^(operation::package|operation::playbooks|operation::lifecycle)::/))";

/// Time that the part `simulation` gives to new seeds.
const SIMULATION_TIME: Duration = Duration::from_hours(1);

/// The report of one part.
#[derive(Default, Serialize, Deserialize)]
struct Report {
    /// The tested revision.
    revision: String,
    machine: String,
    /// The result of each item.
    items: BTreeMap<String, Item>,
}

/// One item of a part.
#[derive(Serialize, Deserialize)]
struct Item {
    passed: bool,
    seconds: f64,
    /// The command that reproduces it.
    command: String,
    /// The checks that could not run on this machine, one per line.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    left_out: Vec<String>,
    /// Number of earlier attempts that were inconclusive because the machine stalled.
    #[serde(default, skip_serializing_if = "is_zero")]
    disturbed: u32,
    /// The item's measurements, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    measured: Option<serde_json::Value>,
}

impl Item {
    /// An item with skipped checks is not done, because they may be possible now.
    fn is_done(&self) -> bool {
        self.passed && self.left_out.is_empty()
    }
}

/// The command for one item.
struct Job {
    item: String,
    command: Command,
    kind: JobKind,
    /// Its duration on two cores, from which its deadline follows.
    expected: Duration,
}

#[derive(PartialEq, Eq)]
enum JobKind {
    /// A drill, whose standard output is a JSON report to be kept.
    Drill,
    Tests,
    Other,
}

pub fn run_parts(arguments: &AcceptArguments) -> Result<(), TaskError> {
    let parts = [
        "strict",
        "packages",
        "exercises",
        "scenarios",
        "availability",
        "stress",
        "provider",
        "rooms",
        "logins",
        "meetings",
        "https",
        "kills",
        "overload",
        "freezes",
        "flips",
        "fuzz",
        "models",
        "simulation",
    ];
    let wanted: Vec<_> = match &arguments.name {
        Some(name) if parts.contains(&name.as_str()) => vec![name.as_str()],
        Some(name) => {
            let known = parts.join(", ");
            return Err(TaskError::Failed(format!("there is no part `{name}`; choose one of {known}")));
        }
        None => parts.to_vec(),
    };
    prerequisites::for_tests()?;
    if wanted.contains(&"packages") {
        prerequisites::for_packages();
    }
    if wanted.contains(&"strict") {
        prerequisites::for_services();
    }
    let mut planned = Vec::new();
    for part in wanted {
        let (report, mut jobs) = (Report::open(part, arguments.again), jobs(part, arguments.freezes)?);
        let all = jobs.len();
        jobs.retain(|job| !report.items.get(&job.item).is_some_and(Item::is_done));
        let expected = jobs.iter().map(|job| job.expected).sum();
        anstream::println!("{part}: {} of {all} items are left, {}", jobs.len(), about(expected));
        planned.push((part, report, jobs));
    }
    let expected = planned.iter().flat_map(|(_, _, jobs)| jobs).map(|job| job.expected).sum();
    anstream::println!("expected duration after the build: {}", about(expected));
    run(&mut build())?;
    if planned.iter().flat_map(|(_, _, jobs)| jobs).any(|job| job.kind == JobKind::Tests) {
        // The deadline of an item does not include a build.
        run(build().arg("--all-targets"))?;
    }
    settle_disk()?;
    let _awake = CpuIdleInhibitor::keep();
    let mut failed = 0;
    for (part, report, jobs) in planned {
        failed += run_part(part, report, jobs)?;
    }
    if failed == 0 { Ok(()) } else { Err(TaskError::Failed(format!("{failed} items failed"))) }
}

fn run_part(part: &str, mut report: Report, jobs: Vec<Job>) -> Result<usize, TaskError> {
    for mut job in jobs {
        let (command, limit) = (describe(&job.command), time_limit(job.expected));
        anstream::println!("{part}: {}: {command} ({}) ...", job.item, about(job.expected));
        let began = Instant::now();
        take_skipped();
        let times = target().join("measured.jsonl");
        fs::remove_file(&times).ok();
        job.command.env("TWINSITE_MEASURED", &times);
        let mut disturbed = 0;
        let (ended, measured) = if job.kind == JobKind::Drill {
            match run_drill(&mut job.command, limit, &mut disturbed) {
                Ok((status, printed)) => (
                    status
                        .success()
                        .then_some(())
                        .ok_or(TaskError::Ended { program: command.clone(), status }),
                    serde_json::from_slice(&printed).ok().map(numbers),
                ),
                Err(error) => (Err(error), None),
            }
        } else {
            (run_within(&mut job.command, limit).map(drop), measured_by_tests(&times))
        };
        let passed = ended.inspect_err(|error| anstream::println!("{part}: {}: {error}", job.item)).is_ok();
        let seconds = began.elapsed().as_secs_f64();
        let word = if passed { "passed" } else { "FAILED" };
        anstream::println!("{part}: {}: {word} in {seconds:.1} s", job.item);
        let left_out = take_skipped();
        for line in &left_out {
            anstream::println!("{part}: {}: skipped {line}", job.item);
        }
        report.items.insert(job.item, Item { passed, seconds, command, left_out, disturbed, measured });
        report.save(part)?;
    }
    let passed = report.items.values().filter(|item| item.is_done()).count();
    results::record(part, passed, report.items.len(), report.items.values().map(|item| item.seconds).sum())?;
    Ok(report.items.values().filter(|item| !item.passed).count())
}

/// Runs a drill. Repeats it once if the machine stalled, because that result is inconclusive.
fn run_drill(
    command: &mut Command,
    limit: Duration,
    disturbed: &mut u32,
) -> Result<(ExitStatus, Vec<u8>), TaskError> {
    let (status, printed) = capture(command, limit)?;
    if status.code() != Some(CODE_DISTURBED) {
        return Ok((status, printed));
    }
    *disturbed += 1;
    anstream::println!("this machine stalled during the drill; repeating it once");
    capture(command, limit)
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Reads the measurements that tests wrote to a file, one line of JSON each.
fn measured_by_tests(file: &Path) -> Option<serde_json::Value> {
    let text = fs::read_to_string(file).ok()?;
    let lines = text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    Some(lines.collect())
}

fn jobs(part: &str, freezes: u32) -> Result<Vec<Job>, TaskError> {
    Ok(match part {
        "strict" => {
            vec![strict_tests("every test alone, with strict times", &format!("all() - {PACKAGES}"), 95)]
        }
        "packages" => vec![strict_tests("package, image, playbooks and a cluster's years", PACKAGES, 25)],
        "models" => {
            let mut command = cargo(&["test", "--manifest-path", "crates/tools/models/Cargo.toml"]);
            command.env("CARGO_TARGET_DIR", target().join("models"));
            let item = "every state of both models".to_owned();
            vec![Job { item, command, kind: JobKind::Other, expected: Duration::from_mins(5) }]
        }
        "exercises" => demo_drills()?,
        "scenarios" => scenarios(DRILL_RUNS, |_| true)?,
        "availability" => {
            let mut jobs = scenarios(CORE_RUNS, |name| AVAILABILITY.contains(&name) || name == LOSSY)?;
            jobs.push(tests("900 days, 20 times", E2E, "day_900", ("TWINSITE_ROUNDS", "20"), 20));
            jobs
        }
        "stress" => vec![tests(
            "all processors busy for 10 minutes, lan and wan",
            E2E,
            "busy_host::",
            ("TWINSITE_STRESS_SECONDS", "600"),
            22,
        )],
        "provider" => {
            let mut all = scenarios(PROVIDER_RUNS, |name| WITH_A_PROVIDER.contains(&name))?;
            all.extend(scenarios(HETZNER_RUNS, |name| name.starts_with("provider-hetzner"))?);
            all
        }
        "rooms" => vec![tests("rooms, 20", E2E, "traffic::rooms::", ("TWINSITE_ROUNDS", "20"), 10)],
        "logins" => {
            let rounds = ("TWINSITE_ROUNDS", "50");
            vec![
                tests("everything that happens to a Redis, 50 times", E2E, "logins::", rounds, 15),
                tests("writes on every host, 50 times", E2E, "managed_redis::", rounds, 15),
            ]
        }
        "meetings" => vec![tests(
            "meetings of real Socket.IO clients, 20 times",
            E2E,
            "meetings::",
            ("TWINSITE_ROUNDS", "20"),
            45,
        )],
        "https" => {
            vec![tests("renewals with takeovers, 21", E2E, "founding::acme::", ("TWINSITE_ROUNDS", "21"), 20)]
        }
        "kills" => vec![tests("kills, 200", E2E, "kills::", ("TWINSITE_KILLS", "200"), 3)],
        "overload" => vec![tests(
            "10 times as many clients as there is room for, for 60 s",
            E2E,
            "overload::",
            ("TWINSITE_OVERLOAD_SECONDS", "60"),
            2,
        )],
        "fuzz" => vec![
            tests(
                "3,000,000 new inputs for every decoder",
                "all()",
                "fuzz_",
                ("PROPTEST_CASES", "3000000"),
                180,
            ),
            Job {
                item: "four readers with `cargo fuzz`, 10 minutes each".to_owned(),
                command: cargo(&["xtask", "fuzz"]),
                kind: JobKind::Other,
                expected: Duration::from_mins(55),
            },
        ],
        "freezes" => {
            let count = freezes.to_string();
            let item =
                format!("{count} frozen holders of an address of each kind, with each layer of the dead-man");
            vec![tests(
                &item,
                "binary(netlink)",
                "frozen",
                ("TWINSITE_FREEZES", &count),
                freezes.div_ceil(5).into(),
            )]
        }
        "flips" => vec![tests("every byte", "kind(lib)", "flip", ("TWINSITE_FLIPS", "all"), 30)],
        _ => vec![Job {
            item: "new seeds for an hour".to_owned(),
            command: timed_sweep(SIMULATION_TIME, unused_seed()),
            kind: JobKind::Other,
            expected: SIMULATION_TIME,
        }],
    })
}

fn demo_drills() -> Result<Vec<Job>, TaskError> {
    let redis = found("redis-server");
    let lab = lab();
    if let Err(why) = &lab {
        anstream::println!("exercises: skipping those that need a lab: {why}");
    }
    let wanted = drills::all()?
        .into_iter()
        .filter(|drill| (redis || drill.store == "embedded") && (lab.is_ok() || !drill.needs_lab));
    let jobs = wanted.map(|drill| {
        let runs = match (drill.needs_lab, drill.is_core) {
            (true, _) => LAB_RUNS,
            (false, true) => CORE_RUNS,
            (false, false) => RUNS,
        };
        let mut command = drill.command(runs, "lan");
        command.arg("--json");
        Job {
            item: format!("{}, {}", drill.name, drill.store),
            command,
            kind: JobKind::Drill,
            expected: RUN_TIME * runs,
        }
    });
    Ok(jobs.collect())
}

/// Builds a job for every scenario, run as an operator would: in a lab, if one can be created here.
fn scenarios(runs: u32, wanted: impl Fn(&str) -> bool) -> Result<Vec<Job>, TaskError> {
    let redis = found("redis-server");
    let lab = lab();
    if let Err(why) = &lab {
        anstream::println!("scenarios: using loopback addresses, and skipping those that need a lab: {why}");
    }
    let drills = drills::operator_drills()?
        .into_iter()
        .filter(|drill| wanted(&drill.name))
        .filter(|drill| (redis || !drill.needs_redis) && (lab.is_ok() || !drill.needs_lab));
    let jobs = drills.map(|drill| {
        let mut command = drill.command(runs);
        command.arg("--json");
        Job { item: drill.name, command, kind: JobKind::Drill, expected: RUN_TIME * runs }
    });
    Ok(jobs.collect())
}

/// Trims a drill's report. Keeps its numbers, and keeps the timelines only if it failed.
fn numbers(mut measured: serde_json::Value) -> serde_json::Value {
    if measured["verdict"] == "pass" {
        for run in measured["runs"].as_array_mut().into_iter().flatten().filter_map(|run| run.as_object_mut())
        {
            run.remove("timeline");
            run.remove("spans");
        }
    }
    measured
}

/// Builds a job that runs tests one at a time, with strict times and new random inputs.
fn strict_tests(item: &str, filter: &str, minutes: u64) -> Job {
    let mut command = nextest();
    command.args(["--profile=accept", "--filterset", filter]);
    command.env("TWINSITE_STRICT", "1").env("PROPTEST_RNG_SEED", unused_seed().to_string());
    Job { item: item.to_owned(), command, kind: JobKind::Tests, expected: Duration::from_mins(minutes) }
}

/// Builds a job that runs the tests with `name` in their name, with their full count instead of a sample.
fn tests(item: &str, binaries: &str, name: &str, (variable, count): (&str, &str), minutes: u64) -> Job {
    let mut job = strict_tests(item, &format!("{binaries} & test({name})"), minutes);
    job.command.env(variable, count);
    job
}

impl Report {
    fn path(part: &str) -> PathBuf {
        reports().join(format!("{part}.json"))
    }

    /// The report of an earlier run of this revision, or a new one.
    fn open(part: &str, again: bool) -> Self {
        let revision = revision();
        let earlier = fs::read(Self::path(part)).ok().and_then(|json| serde_json::from_slice(&json).ok());
        match earlier {
            Some(Self { revision: of, machine, items }) if of == revision && !again => {
                Self { revision: of, machine, items }
            }
            _ => Self { revision, machine: machine(), items: BTreeMap::new() },
        }
    }

    fn save(&self, part: &str) -> Result<(), TaskError> {
        let path = Self::path(part);
        let failed = |source| TaskError::File { path: path.clone(), source };
        let json = serde_json::to_vec_pretty(self).map_err(|error| failed(error.into()))?;
        fs::create_dir_all(reports()).map_err(failed)?;
        fs::write(&path, json).map_err(failed)
    }
}

/// Returns the revision of the tested sources: the trees of `crates`, `proto` and `scenarios`. A change of a
/// document or report therefore does not invalidate a run.
pub fn revision() -> String {
    let tree = |folder: &str| {
        output(Command::new("git").args(["rev-parse", &format!("HEAD:{folder}")]).current_dir(root()))
    };
    let trees: Option<Vec<_>> = ["crates", "proto", "scenarios"].into_iter().map(tree).collect();
    let clean = output(
        Command::new("git")
            .args(["status", "--porcelain", "--", "crates", "proto", "scenarios"])
            .current_dir(root()),
    );
    let changed = if clean.is_some_and(|text| text.is_empty()) { "" } else { "+changed" };
    trees.map_or_else(
        || "unknown".to_owned(),
        |trees| trees.iter().map(|tree| &tree[..12.min(tree.len())]).collect::<Vec<_>>().join("-") + changed,
    )
}

/// Describes this machine.
pub fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = output(Command::new("uname").arg("-sr")).unwrap_or_default();
    format!("{cores} cores, {kernel}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disturbed_drill_is_repeated_and_only_once() {
        for (code, runs) in [(0, 1), (1, 1), (CODE_DISTURBED, 2)] {
            let log = tempfile::NamedTempFile::new().unwrap();
            let mut drill = Command::new("sh");
            drill.args(["-c", &format!("echo >> \"$0\"; exit {code}")]).arg(log.path());
            let (status, _) = run_drill(&mut drill, RUN_TIME, &mut 0).unwrap();
            assert_eq!((status.code(), fs::read(log.path()).unwrap().len()), (Some(code), runs));
        }
    }
}
