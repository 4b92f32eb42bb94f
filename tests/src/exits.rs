//! Fails a test if a process of its cluster has exited without an order. No test restarts such a
//! process.

use std::fs;
use std::path::Path;

/// The log message of a guardian that kills its node.
const GUARDIAN_KILL: &str = "killing it";
/// The log messages of a crash.
const CRASHES: [&str; 3] = ["panicked at", "essential task ended", "fatal runtime error"];
/// The start of the last line of a process that exits with an error.
const FATAL_ERROR: &str = "twinsite: ";

/// Fails the test with these descriptions of exits, if there are any. A test that is failing
/// already only prints them.
#[allow(clippy::print_stderr, reason = "the exits explain a failed test")]
pub fn fail_for(exits: &[String]) {
    if exits.is_empty() {
        return;
    }

    let message = format!("exits that the test did not order:\n{}", exits.join("\n"));
    assert!(std::thread::panicking(), "{message}");
    eprintln!("{message}");
}

/// Returns the exits that the logs in a host's folder show. This serves for processes that are not
/// the test's children.
///
/// A guardian's kill does not count if the test has frozen the node.
pub fn in_logs(folder: &Path, was_frozen: bool) -> Vec<String> {
    let is_exit = |line: &&str| {
        let is_unordered_kill = line.contains(GUARDIAN_KILL) && !was_frozen;
        is_unordered_kill
            || line.starts_with(FATAL_ERROR)
            || CRASHES.iter().any(|crash| line.contains(crash))
    };

    let files = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let mut exits = Vec::new();
    for log in files.filter(|file| file.extension().is_some_and(|extension| extension == "log")) {
        let text = fs::read_to_string(&log).unwrap_or_default();
        exits.extend(
            text.lines()
                .filter(is_exit)
                .map(|line| format!("{}: {line}", log.display())),
        );
    }
    exits
}

/// Returns the end of a log.
pub fn last_lines(log: &Path) -> String {
    const LINES: usize = 10;
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}
