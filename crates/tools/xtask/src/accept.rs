//! `cargo xtask accept`: runs the strict checks, in parts. Each part keeps its report under
//! `target/reports`. An interrupted part resumes, as long as the program is the same.

mod page;
mod parts;
mod program;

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
use program::ProgramId;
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
    /// Run only these parts; all parts if omitted
    parts: Vec<Part>,
    /// Use the long counts, with which a part can take hours
    #[arg(long)]
    long: bool,
    /// Check this build of the present commit, such as target/dist/twinsite, instead of a `release`
    /// build; `twinsite-tools` must be beside it
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Also repeat the items that this program has already passed
    #[arg(long)]
    again: bool,
}

/// The exit code of a drill during which the machine stalled.
const CODE_DISTURBED: i32 = 5;

/// The report of one part.
#[derive(Default, Serialize, Deserialize)]
struct Report {
    machine: String,
    program: ProgramId,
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
    let program_id = ProgramId::of(&program)?;

    let mut planned = Vec::new();
    for part in wanted {
        let mut jobs = part.jobs(counts, &program)?;
        for job in &mut jobs {
            job.command.env("TWINSITE_PROGRAM", &program);
        }

        let part = part.name() + suffix;
        let mut report = Report::open(&part, &program_id);
        report.items.retain(|name, item| {
            !arguments.again && item.is_done() && jobs.iter().any(|job| job.item == *name)
        });

        let all = jobs.len();
        jobs.retain(|job| !report.items.contains_key(&job.item));
        let expected = jobs.iter().map(|job| job.expected).sum();
        anstream::println!(
            "{part}: {} of {all} items are left, {}",
            jobs.len(),
            about(expected)
        );
        planned.push((part, report, jobs));
    }

    let expected = planned
        .iter()
        .flat_map(|(_, _, jobs)| jobs)
        .map(|job| job.expected)
        .sum();
    anstream::println!("expected duration after the build: {}", about(expected));
    run(&mut build())?;
    for job in planned.iter().flat_map(|(_, _, jobs)| jobs) {
        // The deadline of an item includes neither a build nor a download.
        if let JobKind::Tests { filter } = &job.kind {
            prepare(nextest("list").args(["--workspace", "--filterset", filter]))?;
        }
    }

    settle_disk()?;
    let _awake = CpuIdleInhibitor::keep();
    let mut failed = 0;
    for (part, report, jobs) in planned {
        failed += run_part(&part, report, jobs)?;
    }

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

fn run_part(part: &str, mut report: Report, jobs: Vec<Job>) -> Result<usize, TaskError> {
    let total = report.items.len() + jobs.len();
    if !jobs.is_empty() {
        report.publish(part, total, |row| row.attempts += 1)?;
    }

    for mut job in jobs {
        let command = describe(&job.command);
        let limit = time_limit(job.expected);
        anstream::println!(
            "{part}: {}: {command} ({}) ...",
            job.item,
            about(job.expected)
        );

        let began = Instant::now();
        take_skipped();
        let times = target().join("measured.jsonl");
        fs::remove_file(&times).ok();
        job.command.env("TWINSITE_MEASURED", &times);

        let mut disturbed = 0;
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
            .inspect_err(|error| anstream::println!("{part}: {}: {error}", job.item))
            .is_ok();
        let seconds = began.elapsed().as_secs_f64();
        let word = if passed { "passed" } else { "FAILED" };
        anstream::println!("{part}: {}: {word} in {seconds:.1} s", job.item);

        let left_out = take_skipped();
        for line in &left_out {
            anstream::println!("{part}: {}: skipped {line}", job.item);
        }

        let mut failures = Vec::new();
        if disturbed > 0 {
            failures.push(format!("{} (the machine stalled)", job.item));
        }
        if !passed {
            failures.push(job.item.clone());
        }

        report.items.insert(
            job.item,
            Item {
                passed,
                seconds,
                command,
                left_out,
                disturbed,
                measured,
            },
        );
        report.save(part)?;
        report.publish(part, total, |row| row.failures.extend(failures))?;
    }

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

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde requires a reference"
)]
fn is_zero(number: &u32) -> bool {
    *number == 0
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
    fn path(part: &str) -> PathBuf {
        reports().join(format!("{part}.json"))
    }

    /// Returns the report of the last run with this program, or a new one.
    fn open(part: &str, program: &ProgramId) -> Self {
        let earlier = fs::read(Self::path(part))
            .ok()
            .and_then(|json| serde_json::from_slice::<Self>(&json).ok())
            .filter(|report| report.program == *program);
        Self {
            machine: machine(),
            program: program.clone(),
            ..earlier.unwrap_or_default()
        }
    }

    /// Writes the results so far into the part's row, together with a further change.
    fn publish(
        &self,
        part: &str,
        total: usize,
        change: impl FnOnce(&mut page::Row),
    ) -> Result<(), TaskError> {
        let seconds = self.items.values().map(|item| item.seconds).sum();
        page::record(part, &self.program, |row| {
            row.total = total;
            row.passed = self.items.values().filter(|item| item.is_done()).count();
            row.minutes = Duration::from_secs_f64(seconds).as_secs().div_ceil(60);
            change(row);
        })
    }

    fn save(&self, part: &str) -> Result<(), TaskError> {
        let path = Self::path(part);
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
    fn only_a_disturbed_drill_is_repeated_and_only_once() {
        for (code, runs) in [(0, 1), (1, 1), (CODE_DISTURBED, 2)] {
            let log = tempfile::NamedTempFile::new().unwrap();
            let mut drill = Command::new("sh");
            drill
                .args(["-c", &format!("echo >> \"$0\"; exit {code}")])
                .arg(log.path());
            let (status, _) = run_drill(&mut drill, Duration::from_mins(1), &mut 0).unwrap();
            assert_eq!(
                (status.code(), fs::read(log.path()).unwrap().len()),
                (Some(code), runs)
            );
        }
    }
}
