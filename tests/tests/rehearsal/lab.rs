//! The lab end to end: a cluster on a private network, with a floating IP on real interfaces.

use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;
use twinsite_drill::process_identity::ProcessIdentity;
use twinsite_tests::{
    assert_drill_holds, is_strict, lab_is_possible, lab_namespaces, profile, program, require, run,
    run_command, run_drill, wait_until,
};

const SOON: Duration = Duration::from_secs(60);

#[test]
fn an_address_moves_between_hosts() {
    if !lab_is_possible() {
        return;
    }

    let report = run_drill("site-isolated", &["--lab", "--embedded"]);
    let run = &report["runs"][0];
    assert_ne!(run["owner_before"], run["owner_after"], "{report:#}");

    // The drill first watches a node of the site that it then isolates.
    assert!(run["phases_ms"]["detect"].is_u64(), "{report:#}");

    // Every serving host was probed, and both owners answered in turn.
    let hosts = run["answering"]["hosts"].as_array().unwrap();
    assert!(
        hosts.iter().all(|host| host["probes"].as_u64() > Some(100)),
        "{report:#}"
    );

    for owner in [&run["owner_before"], &run["owner_after"]] {
        let owner = owner.as_str().unwrap().split(' ').next().unwrap();
        let host = hosts.iter().find(|host| host["node"] == owner).unwrap();
        assert!(host["answers"].as_u64() > Some(100), "{owner}: {report:#}");
    }
}

/// twinsite uses netlink directly, so `nft` need not be installed.
#[test]
fn the_nft_program_is_not_needed() {
    if !lab_is_possible() {
        return;
    }

    let folder = tempfile::tempdir().unwrap();
    for needed in ["ip", "bridge", "sh", "cat"] {
        let Some(found) = require(needed) else { return };
        std::os::unix::fs::symlink(found, folder.path().join(needed)).unwrap();
    }

    let mut command = Command::new(program());
    command.args([
        "demo",
        "--lab",
        "--embedded",
        "--json",
        "--scenario",
        "owner-frozen",
        "--profile",
        &profile().to_string(),
    ]);
    command.env("PATH", folder.path());

    let output = run_command(command);
    let report = output.json();
    assert_drill_holds(&report);

    let run = &report["runs"][0];
    assert!(
        run["owner_after"].is_string() && run["owner_before"] != run["owner_after"],
        "{report:#}"
    );
}

/// Runs the comparison once, for one system and one cause.
fn compared(system: &str, cause: &str) -> serde_json::Value {
    let output = run(&[
        "compare-failover",
        "--runs",
        "1",
        "--system",
        system,
        "--cause",
        cause,
    ]);
    assert_eq!(output.code, 0, "{output:?}");

    let comparison = output.json();
    let [cell] = &comparison["cells"].as_array().unwrap()[..] else {
        panic!("{comparison:#}")
    };

    assert_eq!(
        cell["trials"].as_array().unwrap().len(),
        1,
        "{comparison:#}"
    );
    cell.clone()
}

/// Runs `cargo xtask bench failover`'s comparison once for each kind of system. A killed keepalived
/// leaves its address behind, and the audit for two answering hosts must detect that in a foreign
/// system.
#[test]
fn the_comparison_detects_two_answering_hosts() {
    if !lab_is_possible() {
        return;
    }

    let moved = compared("twinsite-wan", "planned");
    assert_eq!(moved["two_hosts_ms"]["max"], 0, "{moved:#}");
    assert!(moved["failed_requests"] == 0 || !is_strict(), "{moved:#}");
    assert_ne!(
        moved["trials"][0]["after"][0], moved["trials"][0]["before"],
        "{moved:#}"
    );

    if require("keepalived").is_none() {
        return;
    }

    let killed = compared("keepalived-100ms", "killed");
    // The overlap lasts from the takeover until the repair, in a fault of six seconds.
    assert!(
        killed["two_hosts_ms"]["max"].as_u64() > Some(1_000),
        "{killed:#}"
    );
    assert_eq!(
        killed["trials"][0]["after"].as_array().unwrap().len(),
        2,
        "{killed:#}"
    );
}

/// This test looks for leftovers, which any other lab would remove.
mod alone {
    use super::*;

    /// The next lab removes the leftovers of a killed runner.
    #[test]
    fn the_next_lab_cleans_up_a_killed_one() {
        if !lab_is_possible() {
            return;
        }

        let mut first = Command::new(program());
        first
            .args(["demo", "--lab", "--embedded"])
            .stdout(Stdio::null())
            .stderr(Stdio::null());

        let mut first = first.spawn().unwrap();
        wait_until("all namespaces", SOON, || {
            lab_namespaces(first.id()).len() >= 12
        });
        kill_process(Pid::from_child(&first), Signal::KILL).unwrap();
        first.wait().unwrap();
        assert!(
            !lab_namespaces(first.id()).is_empty(),
            "no process was there to remove them"
        );

        run_drill("owner-killed", &["--lab", "--embedded"]);
        assert_eq!(lab_namespaces(first.id()), Vec::<String>::new());
        let names = fs::read_dir("/run/netns")
            .unwrap()
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok());

        // Labs of live processes belong to other tests.
        let is_left = |name: &String| {
            let pid = name
                .strip_prefix("twinsite-lab-")
                .and_then(|rest| rest.split('-').next()?.parse().ok());
            pid.is_some_and(|pid| ProcessIdentity::of(pid).is_none())
        };
        assert_eq!(
            names.filter(is_left).collect::<Vec<_>>(),
            Vec::<String>::new(),
            "and no file of its own"
        );
    }
}
