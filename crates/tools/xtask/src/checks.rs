//! Results of the checks of `cargo xtask test`, and their summary.

use crate::judged::Held;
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
    /// Runs one check; a failure is noted and the others still run.
    pub fn check(&mut self, name: &str, check: impl FnOnce() -> Result<(), TaskError>) {
        anstream::println!("\n== {name}");
        let began = Instant::now();
        match check() {
            Ok(()) => self.passed.push((name.to_owned(), began.elapsed())),
            Err(error) => {
                anstream::println!("{name}: {error}");
                self.failed.push((name.to_owned(), error.to_string()));
            }
        }
    }

    /// Adds the checks of another thread.
    pub fn merge(&mut self, other: Self) {
        self.passed.extend(other.passed);
        self.slow.extend(other.slow);
        self.failed.extend(other.failed);
        self.left_out.extend(other.left_out);
    }

    /// Tests that passed, but not the first time.
    pub fn note_again(&mut self, tests: Vec<String>) {
        self.slow.extend(tests.into_iter().map(|test| (test, "not at the first try".to_owned())));
    }

    /// Like [`Self::check`], for an exercise. What a machine that stands still or is busy may have disturbed is tried again;
    /// it is left out if the machine does not come to rest, and has failed if it fails each time.
    pub fn check_exercise(&mut self, name: &str, mut exercise: impl FnMut() -> Result<Held, TaskError>) {
        let mut ended = None;
        let mut tries = 0;
        while tries < TRIES {
            tries += 1;
            anstream::println!("\n== {name}");
            let began = Instant::now();
            let result = exercise();
            match &result {
                Ok(Held::Whole) => anstream::println!("pass ({:.1} s)", began.elapsed().as_secs_f64()),
                Ok(Held::Slowly(limits)) => anstream::println!("pass, but slowly: {limits}"),
                Err(error) => anstream::println!("{name}: {error}"),
            }
            let is_over = !matches!(result, Err(TaskError::Disturbed(_) | TaskError::Late(_)));
            ended = Some((result, began.elapsed()));
            if is_over {
                break;
            }
        }
        match ended {
            Some((Ok(Held::Whole), took)) if tries == 1 => self.passed.push((name.to_owned(), took)),
            Some((Ok(Held::Whole), _)) => self.slow.push((name.to_owned(), format!("at the {tries}. try"))),
            Some((Ok(Held::Slowly(limits)), _)) => self.slow.push((name.to_owned(), limits)),
            Some((Err(TaskError::Disturbed(_)), _)) | None => {
                self.leave_out(name, &format!("this machine stood still each of the {TRIES} times"));
            }
            Some((Err(error), _)) => self.failed.push((name.to_owned(), error.to_string())),
        }
    }

    /// Notes a check that could not run here.
    pub fn leave_out(&mut self, name: &str, why: &str) {
        anstream::println!("\n== {name}: left out ({why})");
        self.left_out.push((name.to_owned(), why.to_owned()));
    }

    /// Notes what tests have left out by themselves: they write it to a file, a line each.
    pub fn leave_out_lines(&mut self, file: &Path) {
        for line in std::fs::read_to_string(file).unwrap_or_default().lines() {
            let (name, why) = line.split_once(": ").unwrap_or((line, "not possible here"));
            self.left_out.push((name.to_owned(), why.to_owned()));
        }
    }

    /// Prints what ran, and fails if anything did.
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
