//! Runs a drill, and judges its report in a way that does not depend on the machine's speed.

use crate::{is_strict, profile, program, run_command_within};
use serde_json::Value;
use std::process::Command;
use std::time::Duration;

/// Time by which a loaded machine may delay an announcement or a takeover.
const DELAY_MAX_MS: u64 = 2_000;

/// Runs a scenario with `twinsite demo`, asserts that it [holds](assert_drill_holds), and returns
/// its report.
#[track_caller]
pub fn run_drill(scenario: &str, options: &[&str]) -> Value {
    let file = format!(
        "{}/../scenarios/{scenario}.toml",
        env!("CARGO_MANIFEST_DIR")
    );
    let has_profile = std::fs::read_to_string(file).is_ok_and(|text| text.contains("\nprofile = "));
    let mut command = Command::new(program());
    command
        .args(["demo", "--json", "--scenario", scenario])
        .args(options);
    if !has_profile {
        command.args(["--profile", &profile().to_string()]);
    }

    let report = run_command_within(command, Duration::from_mins(5)).json();
    assert_drill_holds(&report);
    report
}

/// Asserts safety, every step, the expected outcome, the limits on counts, and the recovery. A
/// stall of the machine is no excuse. The scenario's limits on gaps are left to
/// `cargo xtask accept`, which takes the median of many runs.
#[track_caller]
pub fn assert_drill_holds(report: &Value) {
    let audit = &report["audit"];
    let run = &report["runs"][0];
    let timeline = run["timeline"]
        .as_array()
        .unwrap_or_else(|| panic!("the drill did not run: {report:#}"));
    let timeline: Vec<_> = timeline
        .iter()
        .map(|entry| format!("{} {}", entry["at_ms"], entry["what"]))
        .collect();
    let found = format!("{:#}\n{audit:#}\n{}", report["broken"], timeline.join("\n"));
    assert!(!has_unexpected_exit(&timeline), "{found}");

    // Only a lab has these, and it does not probe the hosts of a routed address.
    let of_lab = ["two_hosts_ms", "dark_frames", "unreported_ms"]
        .into_iter()
        .filter(|harm| !audit[harm].is_null());
    for harm in ["dual_answer_ms", "stale_epoch_writes", "split_rooms"]
        .into_iter()
        .chain(of_lab)
    {
        assert_eq!(audit[harm], 0, "{harm}: {found}");
    }

    assert_eq!(audit["epochs_monotonic"], true, "{found}");
    for delay in ["announced_mismatch_ms", "unserved_ms"] {
        assert!(
            audit[delay].as_u64().is_some_and(|ms| ms <= DELAY_MAX_MS),
            "{delay}: {found}"
        );
    }

    assert_eq!(run["broken"], Value::Array(Vec::new()), "{found}");
    // Some counts measure time: one attempt has a short timeout, and allowed failures add up during
    // an outage.
    let is_judged = |count: &&Value| {
        is_strict() || (count["limit"] == 0 && !count["name"].to_string().contains("_attempts"))
    };
    for count in report["counts"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(is_judged)
    {
        assert!(
            count["highest"].as_u64() <= count["limit"].as_u64(),
            "{count}: {found}"
        );
    }

    for limit in report["limits"].as_array().into_iter().flatten() {
        assert!(limit["median_ms"].is_u64(), "{limit}: {found}");
    }
}

/// Returns whether a process has exited unexpectedly. After a forced recovery, the old generation
/// must refuse to run.
fn has_unexpected_exit(timeline: &[String]) -> bool {
    let recovery = timeline
        .iter()
        .position(|entry| entry.contains("forced recovery on"));

    timeline.iter().enumerate().any(|(index, entry)| {
        let Some((_, exits)) = entry.split_once(twinsite_lab::engine::UNORDERED_EXIT) else {
            return false;
        };
        let is_after_recovery = recovery.is_some_and(|recovery| index > recovery);
        let are_all_refusals = exits
            .split(", ")
            .all(|exit| exit.contains("(exit status: 78)"));
        !(is_after_recovery && are_all_refusals)
    })
}
