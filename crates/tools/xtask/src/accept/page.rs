//! The table of `tests/ACCEPTANCE.md`.
//!
//! The page itself stores the attempts and their failures. A later attempt can therefore not hide
//! an earlier one, even in another checkout.

use super::program::ProgramId;
use crate::error::TaskError;
use crate::results::rewrite_results;
use std::fmt;
use std::time::SystemTime;

const HEADER: &str = "\
| part | state | items passed | attempts | items that failed in any attempt | minutes | date | commit | build |
|---|---|---:|---:|---|---:|---|---|---|
";
/// Separates the failures in their cell. An item's name can contain commas.
const FAILURE_SEPARATOR: &str = "; ";

/// The results of one part with one program.
#[derive(Default)]
pub struct Row {
    part: String,
    program: ProgramId,
    is_outdated: bool,
    date: String,
    pub passed: usize,
    pub total: usize,
    pub attempts: u32,
    pub failures: Vec<String>,
    pub minutes: u64,
}

/// Changes the row of a part, and marks the rows of other programs as outdated.
pub fn record(
    part: &str,
    program: &ProgramId,
    change: impl FnOnce(&mut Row),
) -> Result<(), TaskError> {
    let mut date = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    date.truncate("YYYY-MM-DD".len());

    rewrite_results("tests/ACCEPTANCE.md", |table| {
        with_row(table, part, program, |row| {
            row.date = date;
            change(row);
        })
    })
}

/// Returns the changed table, in which the changed row comes last.
fn with_row(table: &str, part: &str, program: &ProgramId, change: impl FnOnce(&mut Row)) -> String {
    let (own, others): (Vec<_>, Vec<_>) = table
        .lines()
        .filter_map(Row::parse)
        .partition(|row| row.part == part);

    let earlier = own.into_iter().find(|row| row.program == *program);
    let mut changed = earlier.unwrap_or_else(|| Row {
        part: part.to_owned(),
        program: program.clone(),
        ..Row::default()
    });
    change(&mut changed);

    let mut text = HEADER.to_owned();
    for mut row in others.into_iter().chain([changed]) {
        row.is_outdated = row.program != *program;
        text += &row.to_string();
    }
    text
}

impl Row {
    /// Returns `None` for a line that is not the row of a part.
    fn parse(line: &str) -> Option<Self> {
        let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
        let [
            part,
            _state,
            items,
            attempts,
            failures,
            minutes,
            date,
            commit,
            build,
        ] = cells[..]
        else {
            return None;
        };

        let (passed, total) = items.split_once(" of ")?;
        let failures = failures.split_terminator(FAILURE_SEPARATOR);
        Some(Self {
            part: part.trim_matches('`').to_owned(),
            program: ProgramId {
                commit: commit.to_owned(),
                build: build.to_owned(),
            },
            is_outdated: false,
            date: date.to_owned(),
            passed: passed.parse().ok()?,
            total: total.parse().ok()?,
            attempts: attempts.parse().ok()?,
            failures: failures.map(str::to_owned).collect(),
            minutes: minutes.parse().ok()?,
        })
    }

    fn state(&self) -> &'static str {
        if self.is_outdated {
            return "outdated";
        }

        let is_complete = self.total > 0 && self.passed == self.total;
        match (is_complete, self.failures.is_empty()) {
            (true, true) => "passed",
            (true, false) => "passed when repeated",
            (false, true) => "incomplete",
            (false, false) => "**not passed**",
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            part,
            program,
            date,
            passed,
            total,
            attempts,
            minutes,
            ..
        } = self;
        let ProgramId { commit, build } = program;
        let state = self.state();
        let failures = self.failures.join(FAILURE_SEPARATOR);

        writeln!(
            f,
            "| `{part}` | {state} | {passed} of {total} | {attempts} | {failures} | {minutes} | \
             {date} | {commit} | {build} |"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records an attempt at a part of two items.
    fn attempt(table: &str, part: &str, [commit, build]: [&str; 2], failed: &[&str]) -> String {
        let program = ProgramId {
            commit: commit.to_owned(),
            build: build.to_owned(),
        };
        with_row(table, part, &program, |row| {
            row.attempts += 1;
            row.total = 2;
            row.passed = 2 - failed.len();
            row.failures
                .extend(failed.iter().copied().map(str::to_owned));
        })
    }

    #[test]
    fn a_passed_attempt_keeps_the_failures_of_earlier_ones() {
        let table = attempt("", "a", ["c1", "b1"], &["x, in the demo", "y"]);
        assert!(table.contains("| **not passed** | 0 of 2 | 1 |"), "{table}");

        let table = attempt(&table, "a", ["c1", "b1"], &[]);
        let row = "| `a` | passed when repeated | 2 of 2 | 2 | x, in the demo; y |";
        assert!(table.contains(row), "{table}");
        assert_eq!(table.lines().count(), 3);
    }

    #[test]
    fn another_commit_or_build_outdates_the_other_rows() {
        let first = attempt("", "a", ["c1", "b1"], &[]);
        for (program, state) in [
            (["c1", "b1"], "passed"),
            (["c2", "b1"], "outdated"),
            (["c1", "b2"], "outdated"),
        ] {
            let table = attempt(&first, "ab", program, &[]);
            assert!(table.contains(&format!("| `a` | {state} |")), "{table}");
            assert!(table.contains("| `ab` | passed |"), "{table}");
        }
    }

    #[test]
    fn a_new_program_starts_with_no_attempts() {
        let table = attempt("", "a", ["c1", "b1"], &["x"]);
        let table = attempt(&table, "a", ["c2", "b2"], &[]);
        assert!(
            table.contains("| `a` | passed | 2 of 2 | 1 |  |"),
            "{table}"
        );
    }
}
