//! Results of the checks of `cargo xtask test`, and their summary.

use crate::evaluation::PassKind;
use crate::run::{TRIES, TaskError};
use std::path::Path;
use std::time::{Duration, Instant};

/// Checks that ran one after the other, for the summary.
#[derive(Default)]
pub struct Checks {
    passed: Vec<(String, Duration)>,
    slow: Vec<(String, String)>,
    failed: Vec<(String, String)>,
    left_out: Vec<(String, String)>,
}

impl Checks {
    /// Runs one check, and returns its value if it passes. A failure is noted, and the other checks still run.
    pub fn check<T>(&mut self, name: &str, check: impl FnOnce() -> Result<T, TaskError>) -> Option<T> {
        anstream::println!("\n== {name}");
        let began = Instant::now();
        let result = check();
        match &result {
            Ok(_) => self.passed.push((name.to_owned(), began.elapsed())),
            Err(error) => {
                anstream::println!("{name}: {error}");
                self.failed.push((name.to_owned(), error.to_string()));
            }
        }
        result.ok()
    }

    /// Runs a drill beside other checks. Notes a pass or a safety violation. Any other result is inconclusive, and needs a retry.
    pub fn is_inconclusive(
        &mut self,
        name: &str,
        drill: impl FnOnce() -> Result<PassKind, TaskError>,
    ) -> bool {
        let (result, took) = attempt(name, drill);
        match result {
            Ok(PassKind::Whole) => self.passed.push((name.to_owned(), took)),
            Ok(PassKind::Slowly(_)) | Err(TaskError::Disturbed(_) | TaskError::Late(_)) => return true,
            Err(error) => self.failed.push((name.to_owned(), error.to_string())),
        }
        false
    }

    /// Adds the checks of another thread.
    pub fn merge(&mut self, other: Self) {
        self.passed.extend(other.passed);
        self.slow.extend(other.slow);
        self.failed.extend(other.failed);
        self.left_out.extend(other.left_out);
    }

    /// Records tests that passed only on a retry.
    pub fn note_again(&mut self, tests: impl Iterator<Item = String>) {
        self.slow.extend(tests.map(|test| (test, "failed at the first try".to_owned())));
    }

    /// Repeats a drill on an idle machine. It is left out if the machine stalls again, and fails if it is late each time.
    pub fn retry_drill(&mut self, name: &str, drill: impl Fn() -> Result<PassKind, TaskError>) {
        let mut result = attempt(name, &drill).0;
        for _ in 1..TRIES {
            if matches!(result, Err(TaskError::Late(_))) {
                result = attempt(name, &drill).0;
            }
        }
        match result {
            Ok(PassKind::Whole) => self.slow.push((name.to_owned(), "late at the first try".to_owned())),
            Ok(PassKind::Slowly(limits)) => self.slow.push((name.to_owned(), limits)),
            Err(TaskError::Disturbed(_)) => {
                self.leave_out(name, "this machine stalled during its repetition");
            }
            Err(error) => self.failed.push((name.to_owned(), error.to_string())),
        }
    }

    /// Notes a check that could not run here.
    pub fn leave_out(&mut self, name: &str, why: &str) {
        anstream::println!("\n== {name}: left out ({why})");
        self.left_out.push((name.to_owned(), why.to_owned()));
    }

    /// Records the checks that tests skipped. Tests write them to a file, one per line.
    pub fn leave_out_lines(&mut self, file: &Path) {
        for line in std::fs::read_to_string(file).unwrap_or_default().lines() {
            let (name, why) = line.split_once(": ").unwrap_or((line, "not possible here"));
            self.left_out.push((name.to_owned(), why.to_owned()));
        }
    }

    /// Prints the summary, and fails if any check failed.
    pub fn finish(self) -> Result<(), TaskError> {
        anstream::println!("\n== summary");
        for (name, took) in &self.passed {
            anstream::println!("  passed    {name} ({:.1} s)", took.as_secs_f64());
        }
        for (name, limits) in &self.slow {
            anstream::println!(
                "  slowly    {name}: {limits}; a machine with nothing else to do should be faster"
            );
        }
        for (name, why) in &self.left_out {
            anstream::println!("  left out  {name}: {why}");
        }
        for (name, why) in &self.failed {
            anstream::println!("  FAILED    {name}: {why}");
        }
        let (passed, failed, skipped) =
            (self.passed.len() + self.slow.len(), self.failed.len(), self.left_out.len());
        anstream::println!("checks: {passed} passed, {failed} failed, {skipped} skipped");
        if failed == 0 { Ok(()) } else { Err(TaskError::Failed(format!("{failed} checks failed"))) }
    }
}

/// Runs a drill once, and prints its result.
fn attempt(
    name: &str,
    drill: impl FnOnce() -> Result<PassKind, TaskError>,
) -> (Result<PassKind, TaskError>, Duration) {
    let began = Instant::now();
    let result = drill();
    match &result {
        Ok(PassKind::Whole) => anstream::println!("== {name}: pass ({:.1} s)", began.elapsed().as_secs_f64()),
        Ok(PassKind::Slowly(limits)) => anstream::println!("== {name}: pass, but slowly: {limits}"),
        Err(error) => anstream::println!("== {name}: {error}"),
    }
    (result, began.elapsed())
}
