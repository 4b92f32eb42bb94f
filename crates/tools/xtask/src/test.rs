//! `cargo xtask test`: what every change must pass, on a fresh machine with Rust and nothing else.

use crate::checks::Checks;
use crate::judged::run_judging;
use crate::prerequisites::{advisories, debian_root, ensure_all, for_clusters, lab};
use crate::run::{TaskError, cargo, cargo_for_tests, found, output, run, settle_disk, target};
use crate::simulate::sweep;
use crate::{exercises, nextest};
use std::process::Command;

/// Packages whose tests start whole clusters, which share two cores badly.
const WITH_CLUSTERS: [&str; 3] = ["twinsite-tests", "twinsite-testbed", "twinsite-drill"];
/// Priority of the checks that run beside the tests.
const BACKGROUND_NICE: i32 = 19;

/// Runs the sample of every check. Its seeds are the same each time, so that a change fails by its own fault; `cargo xtask accept` and
/// `cargo xtask sim` draw new ones.
pub fn run_all() -> Result<(), TaskError> {
    let mut checks = Checks::default();
    side_by_side(&mut checks, compile, install);
    settle_disk()?;
    // The checks that only compute use the processor time that waiting tests leave.
    side_by_side(&mut checks, tests, |checks| {
        // On Linux this affects only this thread and its children.
        rustix::process::setpriority_process(None, BACKGROUND_NICE).ok();
        simulation(checks);
        lints(checks);
    });
    drills(&mut checks);
    checks.finish()
}

/// Runs two series of checks at once.
fn side_by_side(checks: &mut Checks, first: fn(&mut Checks), second: fn(&mut Checks)) {
    let mut others = Checks::default();
    std::thread::scope(|scope| {
        scope.spawn(|| second(&mut others));
        first(checks);
    });
    checks.merge(others);
}

fn compile(checks: &mut Checks) {
    checks.check("build", || {
        run(&mut cargo_for_tests(&["build", "--workspace", "--release", "--bins", "--tests"])).map(drop)
    });
}

/// Installs the programs that tests use. A test that misses its program reports that it was left out.
fn install(checks: &mut Checks) {
    checks.check("prerequisites", || {
        for_clusters();
        ensure_all(&[
            ("promtool", "prometheus"),
            ("ansible-playbook", "ansible-core"),
            ("buildah", "buildah"),
        ]);
        if let Err(why) = debian_root() {
            anstream::println!("the test of the Debian package will be left out: {why}");
        }
        Ok(())
    });
}

fn lints(checks: &mut Checks) {
    checks.check("format", || run(&mut cargo(&["fmt", "--all", "--check"])).map(drop));
    checks.check("lints", || {
        // This profile has already built the macros and build scripts.
        run(&mut cargo(&[
            "clippy",
            "--release",
            "--workspace",
            "--all-targets",
            "--quiet",
            "--jobs=1",
            "--",
            "--deny",
            "warnings",
        ]))
        .map(drop)
    });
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

fn tests(checks: &mut Checks) {
    let left_out = target().join("left-out.txt");
    // What an earlier run left out is not of this one; that there is none is no error.
    std::fs::remove_file(&left_out).ok();
    if found("cargo-nextest") {
        let mut again = Vec::new();
        checks.check("unit, property and end-to-end tests", || {
            again = nextest::run_all(&left_out)?;
            Ok(())
        });
        checks.note_again(again);
    } else {
        for (name, mut command) in workspace_tests() {
            command.env("TWINSITE_LEFT_OUT", &left_out);
            checks.check(name, || run(&mut command).map(drop));
        }
    }
    checks.leave_out_lines(&left_out);
}

fn simulation(checks: &mut Checks) {
    let twinsite = target().join("release/twinsite");
    checks.check("simulation of whole clusters, 300 seeds", || {
        run(sweep(300, 0).args(["--threads", "1"])).map(drop)
    });
    checks.check("simulation of whole clusters, the same in every process", || {
        let traces = |threads| {
            let seeds = ["sim", "--seeds", "20", "--json", "--threads", threads];
            let said = output(Command::new(&twinsite).args(seeds))?;
            serde_json::from_str::<serde_json::Value>(&said).ok()?["trace"].as_str().map(str::to_owned)
        };
        match (traces("1"), traces("3")) {
            (Some(one), Some(other)) if one == other => Ok(()),
            (one, other) => Err(TaskError::Failed(format!("20 seeds gave {one:?}, and then {other:?}"))),
        }
    });
}

fn drills(checks: &mut Checks) {
    let lab = lab();
    let exercises = match exercises::all() {
        Ok(exercises) => exercises,
        Err(error) => return checks.check("scenarios", || Err(error)),
    };
    for exercise in exercises.into_iter().filter(|exercise| exercise.is_in_sample) {
        let name = format!("exercise {}, {}", exercise.name, exercise.store);
        if exercise.store == "redis" && !found("redis-server") {
            checks.leave_out(&name, "redis-server is not installed");
            continue;
        }
        if let (true, Err(why)) = (exercise.needs_lab, &lab) {
            checks.leave_out(&name, why);
            continue;
        }
        checks.check_exercise(&name, || run_judging(exercise.command(1).arg("--json")));
    }
}

/// All tests of the workspace, without nextest, which would give each a process and a deadline.
fn workspace_tests() -> Vec<(&'static str, Command)> {
    // What .config/nextest.toml says of whole clusters, `cargo test` must be told: one after the other.
    let mut units = cargo_for_tests(&["test", "--workspace", "--release", "--no-fail-fast"]);
    let mut clusters = cargo_for_tests(&["test", "--release", "--no-fail-fast"]);
    for package in WITH_CLUSTERS {
        units.args(["--exclude", package]);
        clusters.args(["--package", package]);
    }
    clusters.args(["--", "--test-threads=1"]);
    vec![("unit and property tests", units), ("end-to-end tests", clusters)]
}
