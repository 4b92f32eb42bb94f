//! `cargo xtask accept`: runs the strict checks, in parts, and prints their results. Each part keeps
//! its measurements under `target/reports`.

mod parts;

use crate::bench::build_release;
use crate::child::capture;
use crate::error::{TaskError, describe};
use crate::folders::target;
use crate::results::{machine, reports};
use crate::run::{about, build, run, run_within, settle_disk, time_limit};
use crate::test::{nextest, prepare, take_skipped};
use crate::tools::ensure_all;
use clap::{Args, ValueEnum};
use parts::{Counts, Job, JobKind, Part};
use serde::Serialize;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};
use twinsite_scheduling::CpuIdleInhibitor;

/// Arguments of `cargo xtask accept`.
#[derive(Args)]
pub struct AcceptArguments {
    /// Run only these parts; all parts if omitted
    parts: Vec<Part>,
    /// Use the long counts, with which a part can take hours
    #[arg(long)]
    long: bool,
    /// Check this build of the present commit, such as target/dist/twinsite, instead of a `release`
    /// build; `twinsite-tools` must be beside it
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// The exit code of a drill during which the machine stalled.
const CODE_DISTURBED: i32 = 5;

/// The report of one part.
#[derive(Serialize)]
struct Report {
    part: String,
    machine: String,
    items: Vec<Item>,
}

/// The result of one item of a part.
#[derive(Serialize)]
struct Item {
    name: String,
    passed: bool,
    seconds: f64,
    /// The command that reproduces it, with its seed.
    command: String,
    /// The checks that could not run on this machine, one per line.
    left_out: Vec<String>,
    /// Whether a first attempt was inconclusive because the machine stalled.
    disturbed: bool,
    /// The item's measurements, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    measured: Option<serde_json::Value>,
}

pub fn run_parts(arguments: &AcceptArguments) -> Result<(), TaskError> {
    let wanted = if arguments.parts.is_empty() {
        Part::value_variants()
    } else {
        &arguments.parts
    };

    // The drills use these programs.
    ensure_all(&[("redis-server", "redis-server"), ("nft", "nftables")]);
    let (counts, suffix) = if arguments.long {
        (Counts::Long, "-long")
    } else {
        (Counts::Short, "")
    };

    let program = match &arguments.program {
        Some(given) => absolute(given)?,
        None => build_release()?.join("twinsite"),
    };

    let mut planned = Vec::new();
    for part in wanted {
        let mut jobs = part.jobs(counts, &program)?;
        for job in &mut jobs {
            job.command.env("TWINSITE_PROGRAM", &program);
        }

        let part = part.name() + suffix;
        let expected = jobs.iter().map(|job| job.expected).sum();
        anstream::println!("{part}: {} items, {}", jobs.len(), about(expected));
        planned.push((part, jobs));
    }

    let expected = planned
        .iter()
        .flat_map(|(_, jobs)| jobs)
        .map(|job| job.expected)
        .sum();
    anstream::println!("expected duration after the build: {}", about(expected));
    run(&mut build())?;
    for job in planned.iter().flat_map(|(_, jobs)| jobs) {
        // The deadline of an item includes neither a build nor a download.
        if let JobKind::Tests { filter } = &job.kind {
            prepare(nextest("list").args(["--workspace", "--filterset", filter]))?;
        }
    }

    settle_disk()?;
    let _awake = CpuIdleInhibitor::keep();
    let mut finished = Vec::new();
    for (part, jobs) in planned {
        finished.push(run_part(part, jobs)?);
    }

    anstream::println!("\nresults of {}:", program.display());
    for report in &finished {
        anstream::print!("{}", report.summary());
    }

    let items = finished.iter().flat_map(|report| &report.items);
    let failed = items.filter(|item| !item.passed).count();
    if failed == 0 {
        Ok(())
    } else {
        Err(TaskError::Failed(format!("{failed} items failed")))
    }
}

fn absolute(path: &Path) -> Result<PathBuf, TaskError> {
    fs::canonicalize(path).map_err(|source| TaskError::File {
        path: path.to_owned(),
        source,
    })
}

fn run_part(part: String, jobs: Vec<Job>) -> Result<Report, TaskError> {
    let mut report = Report {
        part,
        machine: machine(),
        items: Vec::new(),
    };
    for job in jobs {
        report.items.push(run_item(&report.part, job));
        report.save()?;
    }
    Ok(report)
}

fn run_item(part: &str, mut job: Job) -> Item {
    let name = job.item;
    let command = with_variables(&job.command);
    let limit = time_limit(job.expected);
    anstream::println!("{part}: {name}: {command} ({}) ...", about(job.expected));

    let began = Instant::now();
    take_skipped();
    let times = target().join("measured.jsonl");
    fs::remove_file(&times).ok();
    job.command.env("TWINSITE_MEASURED", &times);

    let mut disturbed = false;
    let (ended, measured) = if job.kind == JobKind::Drill {
        match run_drill(&mut job.command, limit, &mut disturbed) {
            Ok((status, printed)) => (
                status.success().then_some(()).ok_or(TaskError::Ended {
                    program: command.clone(),
                    status,
                }),
                serde_json::from_slice(&printed).ok().map(numbers),
            ),
            Err(error) => (Err(error), None),
        }
    } else {
        (
            run_within(&mut job.command, limit).map(drop),
            measured_by_tests(&times),
        )
    };

    let passed = ended
        .inspect_err(|error| anstream::println!("{part}: {name}: {error}"))
        .is_ok();
    let seconds = began.elapsed().as_secs_f64();
    let word = if passed { "passed" } else { "FAILED" };
    anstream::println!("{part}: {name}: {word} in {seconds:.1} s");

    Item {
        name,
        passed,
        seconds,
        command,
        left_out: take_skipped(),
        disturbed,
        measured,
    }
}

/// Describes a command with its variables, which have the counts and the seed of property tests.
fn with_variables(command: &Command) -> String {
    let variables = command
        .get_envs()
        .filter_map(|(name, value)| Some(format!("{}={} ", name.display(), value?.display())));
    variables.collect::<String>() + &describe(command)
}

/// Runs a drill. Repeats it once if the machine stalled, because that result is inconclusive.
fn run_drill(
    command: &mut Command,
    limit: Duration,
    disturbed: &mut bool,
) -> Result<(ExitStatus, Vec<u8>), TaskError> {
    let (status, printed) = capture(command, limit)?;
    if status.code() != Some(CODE_DISTURBED) {
        return Ok((status, printed));
    }
    *disturbed = true;
    anstream::println!("this machine stalled during the drill; repeating it once");
    capture(command, limit)
}

/// Reads the measurements that tests wrote to a file, one line of JSON each.
fn measured_by_tests(file: &Path) -> Option<serde_json::Value> {
    let text = fs::read_to_string(file).ok()?;
    let lines = text
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    Some(lines.collect())
}

/// Trims a drill's report. Keeps its numbers, and keeps the timelines only if it failed.
fn numbers(mut measured: serde_json::Value) -> serde_json::Value {
    if measured["verdict"] == "pass" {
        for run in measured["runs"]
            .as_array_mut()
            .into_iter()
            .flatten()
            .filter_map(|run| run.as_object_mut())
        {
            run.remove("timeline");
            run.remove("spans");
        }
    }
    measured
}

impl Report {
    /// Returns one line for the part, and one for each failure, repetition or skipped check.
    fn summary(&self) -> String {
        let is_complete = |item: &&Item| item.passed && item.left_out.is_empty();
        let passed = self.items.iter().filter(is_complete).count();
        let mut text = format!(
            "{}: {passed} of {} items passed\n",
            self.part,
            self.items.len()
        );

        for item in &self.items {
            let Item { name, command, .. } = item;
            if !item.passed {
                text += &format!("  FAILED: {name}; repeat it with: {command}\n");
            }
            if item.disturbed {
                text += &format!("  repeated, because the machine stalled: {name}\n");
            }
            for line in &item.left_out {
                text += &format!("  skipped in {name}: {line}\n");
            }
        }
        text
    }

    fn save(&self) -> Result<(), TaskError> {
        let path = reports().join(format!("{}.json", self.part));
        let failed = |source| TaskError::File {
            path: path.clone(),
            source,
        };
        let json = serde_json::to_vec_pretty(self).map_err(|error| failed(error.into()))?;
        fs::create_dir_all(reports()).map_err(failed)?;
        fs::write(&path, json).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_command_has_its_seed() {
        let mut tests = Command::new("cargo");
        tests.arg("test").env("PROPTEST_RNG_SEED", "7");
        assert_eq!(with_variables(&tests), "PROPTEST_RNG_SEED=7 cargo test");
    }

    #[test]
    fn the_summary_hides_no_failure_repetition_or_skipped_check() {
        let passed = |name: &str| Item {
            name: name.to_owned(),
            passed: true,
            seconds: 1.0,
            command: "twinsite sim --first 7".to_owned(),
            left_out: Vec::new(),
            disturbed: false,
            measured: None,
        };
        let items = vec![
            Item {
                passed: false,
                ..passed("seeds")
            },
            Item {
                disturbed: true,
                ..passed("drill")
            },
            Item {
                left_out: vec!["no root".to_owned()],
                ..passed("labs")
            },
        ];
        let report = Report {
            part: "part".to_owned(),
            machine: String::new(),
            items,
        };

        let expected = [
            "part: 1 of 3 items passed",
            "  FAILED: seeds; repeat it with: twinsite sim --first 7",
            "  repeated, because the machine stalled: drill",
            "  skipped in labs: no root",
        ];
        assert_eq!(report.summary().lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn only_a_disturbed_drill_is_repeated_and_only_once() {
        for (code, runs) in [(0, 1), (1, 1), (CODE_DISTURBED, 2)] {
            let log = tempfile::NamedTempFile::new().unwrap();
            let mut drill = Command::new("sh");
            drill
                .args(["-c", &format!("echo >> \"$0\"; exit {code}")])
                .arg(log.path());
            let (status, _) = run_drill(&mut drill, Duration::from_mins(1), &mut false).unwrap();
            assert_eq!(
                (status.code(), fs::read(log.path()).unwrap().len()),
                (Some(code), runs)
            );
        }
    }
}
