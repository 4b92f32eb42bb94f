//! `cargo xtask test`: the checks that every change must pass, on a fresh machine with only Rust installed.

use crate::checks::Checks;
use crate::compile::build_and_lint;
use crate::drills::{self, Drill};
use crate::evaluation::{PassKind, run_judging};
use crate::nextest::{FailedTest, Nextest, TestPartition};
use crate::prerequisites::{advisories, debian_root, ensure, ensure_all, for_api_clients, for_clusters, lab};
use crate::run::{
    FIXED_SEED, TaskError, cargo, cargo_for_tests, found, output, run, settle_disk, target, temporary_folder,
};
use crate::simulate::sweep;
use clap::Args;
use std::path::Path;
use std::time::Duration;
use twinsite_machine::CpuIdleInhibitor;

/// Packages whose tests start whole clusters, which share two cores badly.
const WITH_CLUSTERS: [&str; 3] = ["twinsite-tests", "twinsite-testbed", "twinsite-drill"];
/// Priority of the tests that run beside the tests of crates.
const SECOND_NICE: i32 = 10;
/// Priority of work that only computes. It uses the processor time that clusters leave.
const BACKGROUND_NICE: i32 = 19;

/// The end-to-end tests that only `--all` runs. They take minutes, and most of them need a Debian root.
const SLOW_TESTS: [&str; 3] = ["package::", "playbooks::", "meetings::meetings_survive"];

/// Arguments of `cargo xtask test`.
#[derive(Args, Clone, Copy)]
pub struct TestArguments {
    /// Also run the slowest checks, as CI does: package, image, playbooks, a long meeting test and 200 more seeds
    #[arg(long)]
    all: bool,
}

impl TestArguments {
    /// Prefixes of the names of the tests that are not run.
    fn skipped_tests(self) -> &'static [&'static str] {
        if self.all { &[] } else { &SLOW_TESTS }
    }

    /// Number of seeds of the simulation.
    fn seeds(self) -> u64 {
        if self.all { 300 } else { 100 }
    }
}

/// Runs the sample of every check. Its seeds are the same each time, so that a change fails by its own fault; `cargo xtask accept` and
/// `cargo xtask sim` draw new ones.
pub fn run_all(arguments: TestArguments) -> Result<(), TaskError> {
    let mut checks = Checks::default();
    // Drills need only the program, so they run while everything else is built.
    if side_by_side(&mut checks, build_program, 0, |_| for_clusters()).0.is_none() {
        return checks.finish();
    }
    let _awake = CpuIdleInhibitor::keep();
    let all = checks.check("scenarios", drills::all).unwrap_or_default();
    let (in_lab, on_loopback): (Vec<_>, Vec<_>) =
        all.into_iter().filter(|drill| drill.is_in_sample).partition(|drill| drill.needs_lab);
    let (mut slow_drills, (is_built, ())) = side_by_side(
        &mut checks,
        |checks| run_drills(checks, on_loopback),
        BACKGROUND_NICE,
        |checks| side_by_side(checks, compile, BACKGROUND_NICE, |checks| install(checks, arguments)),
    );
    if !is_built {
        return checks.finish();
    }
    settle_disk()?;
    slow_drills.extend(run_drills(&mut checks, in_lab));
    let left_out = target().join("left-out.txt");
    // The list of an earlier run must not be read as that of this one.
    std::fs::remove_file(&left_out).ok();
    if found("cargo-nextest") {
        tests_with_nextest(&mut checks, &Nextest::new(&left_out, arguments.skipped_tests())?, arguments);
    } else {
        side_by_side(
            &mut checks,
            |checks| tests_without_nextest(checks, &left_out, arguments.skipped_tests()),
            BACKGROUND_NICE,
            |checks| background(checks, arguments),
        );
    }
    for drill in &slow_drills {
        checks.retry_drill(&drill.to_string(), || run_drill(drill));
    }
    checks.leave_out_lines(&left_out);
    if !arguments.all {
        checks.leave_out("package, image, playbooks, a long meeting test", "add `--all` to run them");
    }
    checks.finish()
}

/// Runs two series of checks concurrently, the second one with this nice value.
fn side_by_side<A, B: Send>(
    checks: &mut Checks,
    first: impl FnOnce(&mut Checks) -> A,
    nice: i32,
    second: impl FnOnce(&mut Checks) -> B + Send,
) -> (A, B) {
    let mut others = Checks::default();
    let results = std::thread::scope(|scope| {
        let second = scope.spawn(|| {
            // On Linux this affects only this thread and its children.
            rustix::process::setpriority_process(None, nice).ok();
            second(&mut others)
        });
        (first(checks), second.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    checks.merge(others);
    results
}

fn build_program(checks: &mut Checks) -> Option<Duration> {
    checks.check("build of the program", || run(&mut cargo(&["build", "--profile=quick"])))
}

/// Returns whether everything was built.
fn compile(checks: &mut Checks) -> bool {
    let Some(warnings) = checks.check("build of tests and tools", build_and_lint) else { return false };
    checks.check("lints", || match warnings {
        0 => Ok(()),
        _ => Err(TaskError::Failed(format!("the build printed {warnings} warnings of rustc or clippy"))),
    });
    true
}

/// Installs the programs that tests use. A test that misses its program reports that it was left out.
fn install(checks: &mut Checks, arguments: TestArguments) {
    checks.check("prerequisites", || {
        ensure("promtool", "prometheus");
        for_api_clients();
        if !arguments.all {
            return Ok(());
        }
        ensure_all(&[("ansible-playbook", "ansible-core"), ("buildah", "buildah"), ("go", "golang-go")]);
        if let Err(why) = debian_root() {
            anstream::println!("the test of the Debian package will be left out: {why}");
        }
        Ok(())
    });
}

/// Checks that only compute.
fn background(checks: &mut Checks, arguments: TestArguments) {
    simulation(checks, arguments.seeds());
    checks.check("format", || run(&mut cargo(&["fmt", "--all", "--check"])).map(drop));
    if found("cargo-deny") {
        checks.check("licences and sources", || {
            run(&mut cargo(&["deny", "--offline", "check", "licenses", "bans", "sources"])).map(drop)
        });
        if advisories() {
            checks.check("known vulnerabilities", || {
                run(&mut cargo(&["deny", "--offline", "check", "advisories"])).map(drop)
            });
        } else {
            let why = "no advisory database on this machine; `cargo deny fetch db` brings it";
            checks.leave_out("known vulnerabilities", why);
        }
    } else {
        checks.leave_out("licences, sources and known vulnerabilities", "cargo-deny is not installed");
    }
}

/// Runs the parts in an order that keeps two cores busy, and never puts a `lan` cluster beside another cluster.
fn tests_with_nextest(checks: &mut Checks, nextest: &Nextest, arguments: TestArguments) {
    let run_part = |checks: &mut Checks, part: TestPartition| {
        checks.check(part.name, || nextest.run(part)).unwrap_or_default()
    };
    let timed = |checks: &mut Checks| {
        let lan = run_part(checks, TestPartition::LAN);
        let meetings = run_part(checks, TestPartition::MEETINGS);
        let (crates, wan) = side_by_side(
            checks,
            |checks| run_part(checks, TestPartition::CRATES),
            SECOND_NICE,
            |checks| run_part(checks, TestPartition::WAN),
        );
        [lan, crates, meetings, wan].concat()
    };
    let (timed, logic) = side_by_side(checks, timed, BACKGROUND_NICE, |checks| {
        // The simulation comes last, because it uses every core until its end.
        let logic = run_part(checks, TestPartition::LOGIC);
        background(checks, arguments);
        logic
    });
    let failed = [timed, logic].concat();
    if !failed.is_empty() && checks.check("retry of failed tests", || nextest.retry(&failed)).is_some() {
        checks.note_again(failed.iter().map(FailedTest::to_string));
    }
}

fn simulation(checks: &mut Checks, seeds: u64) {
    let name = format!("simulation of whole clusters, seeds 20 to {}", seeds - 1);
    checks.check(&name, || run(&mut sweep(seeds - 20, 20)));
    checks.check("simulation of whole clusters, seeds 0 to 19, the same in every process", || {
        let traces = |threads| {
            let report = output(sweep(20, 0).args(["--json", "--threads", threads]))?;
            serde_json::from_str::<serde_json::Value>(&report).ok()?["trace"].as_str().map(str::to_owned)
        };
        match (traces("1"), traces("3")) {
            (Some(one), Some(other)) if one == other => Ok(()),
            (one, other) => Err(TaskError::Failed(format!(
                "the traces are {one:?} and {other:?}; run `twinsite sim --first 0 --seeds 20`"
            ))),
        }
    });
}

/// Runs each drill once. Returns those that were too slow.
fn run_drills(checks: &mut Checks, drills: Vec<Drill>) -> Vec<Drill> {
    let (lab, mut slow) = (lab(), Vec::new());
    for drill in drills {
        let name = drill.to_string();
        if drill.store == "redis" && !found("redis-server") {
            checks.leave_out(&name, "redis-server is not installed");
        } else if let (true, Err(why)) = (drill.needs_lab, &lab) {
            checks.leave_out(&name, why);
        } else if checks.is_inconclusive(&name, || run_drill(&drill)) {
            slow.push(drill);
        }
    }
    slow
}

fn run_drill(drill: &Drill) -> Result<PassKind, TaskError> {
    run_judging(drill.command(1, "lan").arg("--json").env("TMPDIR", temporary_folder()))
}

fn tests_without_nextest(checks: &mut Checks, left_out: &Path, skipped: &[&str]) {
    // Run cluster tests one at a time. `.config/nextest.toml` sets that for nextest, but `cargo test` needs a flag.
    let mut units = cargo_for_tests(&["test", "--workspace", "--profile=quick", "--no-fail-fast"]);
    let mut clusters = cargo_for_tests(&["test", "--profile=quick", "--no-fail-fast"]);
    for package in WITH_CLUSTERS {
        units.args(["--exclude", package]);
        clusters.args(["--package", package]);
    }
    clusters.args(["--", "--test-threads=1"]).args(skipped.iter().flat_map(|test| ["--skip", test]));
    for (name, mut command) in [("unit and property tests", units), ("end-to-end tests", clusters)] {
        checks.check(name, || run(command.env("TWINSITE_LEFT_OUT", left_out).envs([FIXED_SEED])));
    }
}
