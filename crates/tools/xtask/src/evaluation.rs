//! Evaluates a drill's report for `cargo xtask test`.
//!
//! A whole cluster with its clients is sometimes late on a shared machine with two processors, which changes
//! timing-dependent results. Safety does not depend on timing: two owners, a split room or a stale write fail
//! immediately. Every other failure is retried, and counts only if it occurs each time.
//!
//! Gaps are judged by `cargo xtask accept`, from the median of many runs on an idle machine. A limit exceeded
//! here by a factor of at most [`SLOW_MAX`] is reported but does not fail.

use crate::child::capture;
use crate::drills::RUN_TIME;
use crate::run::{TaskError, describe, time_limit};
use serde::Deserialize;
use std::process::Command;

/// Exceeding a limit by more than this factor fails even on a busy machine.
const SLOW_MAX: u64 = 3;
/// The exit code of a drill during which the machine stalled.
pub const CODE_DISTURBED: i32 = 5;
/// Maximum number of evidence lines to quote.
const EVIDENCE_MAX: usize = 12;

/// The outcome of a run that counts as passed.
#[derive(Debug, PartialEq, Eq)]
pub enum PassKind {
    /// Within all limits.
    Whole,
    /// Some time limits were exceeded; the text lists them.
    Slowly(String),
}

/// The fields that this module reads from the report of `twinsite demo --scenario NAME --json`.
#[derive(Deserialize)]
struct Report {
    broken: Vec<String>,
    limits: Vec<Limit>,
    audit: Audit,
}

#[derive(Deserialize)]
struct Limit {
    name: String,
    median_ms: Option<u64>,
    #[serde(rename = "limit_ms")]
    max_ms: u64,
}

#[derive(Deserialize)]
struct Audit {
    dual_answer_ms: u64,
    stale_epoch_writes: u64,
    epochs_monotonic: bool,
    split_rooms: u64,
    two_hosts_ms: Option<u64>,
    dark_frames: Option<u64>,
    evidence: Vec<String>,
}

/// Runs a drill that prints its report as JSON.
pub fn run_judging(command: &mut Command) -> Result<PassKind, TaskError> {
    let program = describe(command);
    let (status, printed) = capture(command, time_limit(RUN_TIME))?;
    let report: Option<Report> = serde_json::from_slice(&printed).ok();
    if status.success() {
        return Ok(PassKind::Whole);
    }
    let mut message = format!("`{program}` ended with {status}");
    if let Some(report) = &report {
        let evidence = report.audit.evidence.iter().take(EVIDENCE_MAX);
        for line in report.broken.iter().chain(evidence) {
            message.push_str("\n            ");
            message.push_str(line);
        }
    }
    match report {
        _ if status.code() == Some(CODE_DISTURBED) => Err(TaskError::Disturbed(message)),
        Some(report) if report.audit.is_safe() => match report.slowly() {
            Some(limits) => Ok(PassKind::Slowly(limits)),
            None => Err(TaskError::Late(message)),
        },
        // The drill did not begin, as when its cluster does not become healthy in time.
        None if status.code() == Some(1) => Err(TaskError::Late(message)),
        _ => Err(TaskError::Failed(message)),
    }
}

impl Audit {
    /// Whether all safety properties held. They do not depend on the machine's speed.
    fn is_safe(&self) -> bool {
        let none = |seen: Option<u64>| seen.unwrap_or(0) == 0;
        let is_written_in_order = self.stale_epoch_writes == 0 && self.epochs_monotonic;
        let is_one_owner = self.dual_answer_ms == 0 && none(self.two_hosts_ms) && none(self.dark_frames);
        is_one_owner && is_written_in_order && self.split_rooms == 0
    }
}

impl Report {
    /// Returns the exceeded limits, with the measured medians.
    fn late(&self) -> impl Iterator<Item = (&Limit, u64)> {
        let broken = |limit: &Limit| limit.median_ms.filter(|median| *median > limit.max_ms);
        self.limits.iter().filter_map(move |limit| Some((limit, broken(limit)?)))
    }

    /// Describes the exceeded limits, if they are the only failures and all are within `SLOW_MAX`.
    fn slowly(&self) -> Option<String> {
        let in_proportion = self.late().all(|(limit, median)| median <= limit.max_ms * SLOW_MAX);
        let words =
            self.late().map(|(limit, median)| format!("{} {median} ms of {}", limit.name, limit.max_ms));
        let words: Vec<_> = words.collect();
        (in_proportion && words.len() == self.broken.len()).then(|| words.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(median_ms: u64, broken: &[&str], audit: &str) -> Report {
        let json = format!(
            r#"{{"broken": {broken:?}, "limits": [{{"name": "http_gap", "median_ms": {median_ms}, "limit_ms": 520}}],
                "audit": {{"dual_answer_ms": 0, "stale_epoch_writes": 0, "epochs_monotonic": true, "split_rooms": 0,
                "evidence": []{audit}}}}}"#
        );
        serde_json::from_str(&json).unwrap()
    }

    #[test]
    fn only_times_are_excused_and_only_in_proportion() {
        let late = "http_gap: median 567 ms, limit 520 ms";
        assert_eq!(report(567, &[late], "").slowly().unwrap(), "http_gap 567 ms of 520");
        assert_eq!(report(1_561, &["http_gap: median 1561 ms, limit 520 ms"], "").slowly(), None);
        let announced = report(567, &[late, "a wrong address was announced for 153 ms"], "");
        assert_eq!(announced.slowly(), None, "it is tried again");
    }

    #[test]
    fn safety_violations_are_not_retried() {
        let is_safe = |audit: &str| report(400, &[], audit).audit.is_safe();
        assert!(is_safe(""));
        assert!(is_safe(r#", "two_hosts_ms": 0, "dark_frames": 0"#));
        assert!(!is_safe(r#", "two_hosts_ms": 1"#));
        assert!(!is_safe(r#", "dark_frames": 1"#));
        let mut split = report(400, &[], "").audit;
        split.split_rooms = 1;
        assert!(!split.is_safe());
    }
}
