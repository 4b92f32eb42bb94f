//! Whole clusters of the real consensus. `cargo xtask test` runs the sweep of seeds and `mistakes.rs` as checks of their own.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test's helpers end the test")]

use twinsite_sim::cluster::{Run, SeededBug, shrink};

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 1..=4 {
        assert_eq!(Run::of(seed).execute().hash, Run::of(seed).execute().hash, "seed {seed}");
    }
}

#[test]
fn a_failing_run_is_shrunk() {
    let mistake = SeededBug::ScriptForgetsMaximum;
    let breaks = |run: &Run| run.execute().violation.map(|violation| violation.rule);
    // Pick a run with a moderate number of events. Each extra event costs more attempts, at half a second each.
    let is_long = |run: &Run| breaks(run).is_some() && (10..=25).contains(&run.execute().events);
    let run = (1..1_000).map(|seed| Run::of(seed).with(mistake)).find(is_long).unwrap();
    let short = shrink(&run, |_| {}).unwrap();
    assert_eq!(breaks(&short), breaks(&run));
    let (left, all) = (short.only.unwrap().len() as u64, run.execute().events);
    assert!(left * 2 <= all, "{left} of {all}");
    assert!(shrink(&Run::of(run.seed), |_| {}).is_none(), "without the mistake nothing is broken");
}

/// With this seed, a call lost in a partition once blocked replication long after the partition had ended.
#[test]
fn a_lost_call_ends_with_its_partition() {
    assert_eq!(Run::of(10_006_537).execute().violation.map(|violation| violation.to_string()), None);
}

/// With this seed, the primary's last report takes longer than a heartbeat interval.
#[test]
fn the_reported_loss_holds_in_a_slow_network() {
    assert_eq!(Run::of(12_001_247).execute().violation.map(|violation| violation.to_string()), None);
}

/// With this seed, the first node loses its disk before the first election has ended.
#[test]
fn a_founder_without_its_disk_leaves_one_cluster() {
    assert_eq!(Run::of(12_007_919).execute().violation.map(|violation| violation.to_string()), None);
}
