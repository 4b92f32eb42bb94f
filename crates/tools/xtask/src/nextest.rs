//! Runs the tests with cargo-nextest, which gives each a process of its own and a deadline.
//!
//! Most tests use real sockets and real time, and share the machine. Such a test is retried on an otherwise idle machine, and
//! named in the summary. Tests of pure logic and safety violations are never retried.

use crate::run::{
    FIXED_SEED, TRIES, TaskError, cargo, cargo_for_tests, output, run, target, temporary_folder, write,
};
use regex_lite::Regex;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fmt, fs};

/// List of the test executables. With it, nextest does not call cargo for each part.
const BINARIES: &str = "test-binaries.json";

/// Maximum number of failed tests that a busy machine explains.
const AGAIN_MAX: usize = 20;

/// Matches a safety violation from an audit in a test's failure output.
const NEVER: &str = r"(dual_answer_ms|stale_epoch_writes|split_rooms|two_hosts_ms|dark_frames)\W{0,3}(quot;)?\W{1,3}[1-9]|epochs_monotonic\W{0,3}(quot;)?\W{1,3}false";

/// A part of the tests. Its groups and its profile are in `.config/nextest.toml`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TestPartition {
    /// Its name in the summary.
    pub name: &'static str,
    profile: &'static str,
    filter: &'static str,
}

impl TestPartition {
    /// Tests that only compute.
    pub const LOGIC: Self = Self { name: "tests of pure logic", profile: "logic", filter: "group(logic)" };
    /// The other tests of single crates.
    pub const CRATES: Self = Self {
        name: "tests of crates",
        profile: "crates",
        filter: "all() - package(twinsite-tests) - group(logic)",
    };
    /// Clusters with the `lan` timings, and other tests that cannot share the machine with a second cluster.
    pub const LAN: Self = Self { name: "end-to-end tests, lan", profile: "serial", filter: "group(lan)" };
    /// Meeting tests that mostly wait, but have limits of a few seconds.
    pub const MEETINGS: Self =
        Self { name: "end-to-end tests, meetings", profile: "crates", filter: "group(meetings)" };
    /// The other end-to-end tests, which mostly wait.
    pub const WAN: Self = Self {
        name: "end-to-end tests, others",
        profile: "wan",
        filter: "package(twinsite-tests) - group(lan) - group(meetings)",
    };
}

/// Runs the test executables.
pub struct Nextest {
    /// File in which tests list the checks that they leave out.
    left_out: PathBuf,
    /// Prefixes of the names of the end-to-end tests that are not run.
    skipped: &'static [&'static str],
}

impl Nextest {
    /// Lists the test executables.
    pub fn new(left_out: &Path, skipped: &'static [&'static str]) -> Result<Self, TaskError> {
        let mut list = cargo_for_tests(&["nextest", "list", "--workspace", "--cargo-profile=quick"]);
        let binaries = output(list.args(["--list-type=binaries-only", "--message-format=json"]));
        let binaries = binaries.ok_or_else(|| {
            TaskError::Failed("`cargo nextest list --cargo-profile=quick --workspace` fails".to_owned())
        })?;
        write(&target().join(BINARIES), &binaries)?;
        Ok(Self { left_out: left_out.to_owned(), skipped })
    }

    /// Runs a part once. Returns its failed tests if all of them may be retried.
    pub fn run(&self, part: TestPartition) -> Result<Vec<FailedTest>, TaskError> {
        if part == TestPartition::LOGIC {
            return run(&mut self.command(part.profile, part.filter)).map(|_| Vec::new());
        }
        self.run_once(part.profile, part.filter)
    }

    /// Retries failed tests, one at a time.
    pub fn retry(&self, tests: &[FailedTest]) -> Result<(), TaskError> {
        let mut failed = tests.to_vec();
        for _ in 1..TRIES {
            let filters: Vec<_> = failed.iter().map(FailedTest::filter).collect();
            failed = self.run_once("serial", &filters.join(" | "))?;
            if failed.is_empty() {
                return Ok(());
            }
        }
        let names: Vec<_> = failed.iter().map(FailedTest::to_string).collect();
        Err(TaskError::Failed(format!("failed {TRIES} times: {}", names.join(", "))))
    }

    fn run_once(&self, profile: &str, filter: &str) -> Result<Vec<FailedTest>, TaskError> {
        let report = target().join("nextest").join(profile).join("junit.xml");
        // The report of an earlier run must not be read as that of this one.
        fs::remove_file(&report).ok();
        let Err(problem) = run(&mut self.command(profile, filter)) else { return Ok(Vec::new()) };
        let failed = failed_tests(&fs::read_to_string(&report).unwrap_or_default());
        if (1..=AGAIN_MAX).contains(&failed.len()) && !failed.iter().any(|test| test.must_never) {
            Ok(failed)
        } else {
            Err(problem)
        }
    }

    fn command(&self, profile: &str, filter: &str) -> Command {
        let filter = match self.skipped {
            [] => filter.to_owned(),
            tests => format!("({filter}) - (package(twinsite-tests) & test(/^({})/))", tests.join("|")),
        };
        let mut command =
            cargo(&["nextest", "run", "--no-fail-fast", "--profile", profile, "--filterset", &filter]);
        command.arg("--binaries-metadata").arg(target().join(BINARIES));
        // Two parts share the terminal.
        command.env("NEXTEST_HIDE_PROGRESS_BAR", "1").envs([FIXED_SEED]);
        command.env("TWINSITE_LEFT_OUT", &self.left_out).env("TMPDIR", temporary_folder());
        command
    }
}

/// A test that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedTest {
    binary: String,
    name: String,
    /// Whether the failure is a safety violation, which is never retried.
    must_never: bool,
}

impl FailedTest {
    fn filter(&self) -> String {
        format!("(binary_id(={}) & test(={}))", self.binary, self.name)
    }
}

impl fmt::Display for FailedTest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.binary, self.name)
    }
}

/// Parses the failed tests from nextest's JUnit report.
fn failed_tests(report: &str) -> Vec<FailedTest> {
    let attribute = |tag: &str, name: &str| {
        let found = Regex::new(&format!(" {name}=\"([^\"]*)\"")).ok()?.captures(tag)?;
        Some(found[1].replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&"))
    };
    let cases = report.split("<testcase ").skip(1);
    let failed = cases.filter(|case| case.contains("<failure") || case.contains("<error"));
    let never = Regex::new(NEVER).ok();
    let read = |case: &str| {
        let tag = format!(" {}", case.split('>').next()?);
        Some(FailedTest {
            binary: attribute(&tag, "classname")?,
            name: attribute(&tag, "name")?,
            must_never: never.as_ref().is_none_or(|never| never.is_match(case)),
        })
    };
    failed.filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_read_from_the_report() {
        let report = r#"<?xml version="1.0" encoding="UTF-8"?>
<testsuites name="nextest-run" tests="3" failures="1" errors="0" timestamp="2026-11-28T15:00:00.000+00:00" time="9.1">
    <testsuite name="twinsite-tests::rooms" tests="2" disabled="0" errors="0" failures="1">
        <testcase name="whole" classname="twinsite-tests::rooms" timestamp="2026-11-28T15:00:01.500+00:00" time="2.000">
        </testcase>
        <testcase name="split::a&lt;b" classname="twinsite-tests::rooms" timestamp="2026-11-28T15:00:03.500+00:00" time="24.244">
            <failure message="it panicked" type="test failure">why &lt;so&gt;</failure>
        </testcase>
    </testsuite>
</testsuites>"#;
        let [failed] = &failed_tests(report)[..] else { panic!("{:?}", failed_tests(report)) };
        assert_eq!((failed.binary.as_str(), failed.name.as_str()), ("twinsite-tests::rooms", "split::a<b"));
        assert!(!failed.must_never);
        assert_eq!(failed_tests(""), []);
        let with = |word: &str| failed_tests(&report.replace("why &lt;so&gt;", word))[0].must_never;
        for word in [
            "\"split_rooms\": 2,",
            "split_rooms\\&quot;: 2",
            "two_hosts_ms&quot;: 17",
            "&quot;epochs_monotonic&quot;: false",
        ] {
            assert!(with(word), "{word}");
        }
        for word in [
            "\"split_rooms\": 0,",
            "split_rooms\\&quot;: 0",
            "&quot;epochs_monotonic&quot;: true",
            "\"http_gap\": 5",
        ] {
            assert!(!with(word), "{word}");
        }
    }
}
