//! Whole clusters of the real consensus. `twinsite sim` runs many more seeds.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test's helpers end the test"
)]

use twinsite_sim::cluster::{Run, SeededBug, shrink};

#[test]
fn the_same_seed_gives_the_same_run() {
    // Seed 4 begins with a run in which the founder loses its disk.
    let first = if twinsite_test_support::is_strict() {
        1
    } else {
        4
    };
    for seed in first..=4 {
        let [one, other] = [(); 2].map(|()| Run::of(seed).execute());
        assert_eq!((one.violation, one.hash), (None, other.hash), "seed {seed}");
    }
}

/// In these seeds a round trip takes 220 and 270 ms. An election would outlast the owner's lease.
#[test]
fn the_reload_of_a_distant_leader_closes_no_connection() {
    for seed in [67_100_355, 846_861_300_471] {
        assert_eq!(Run::of(seed).execute().violation, None, "{seed}");
    }
}

/// In these seeds a handover follows one whose clients have left. Their silence looks like a fault
/// of the relay.
#[test]
fn a_handover_is_not_judged_by_the_connections_of_an_earlier_one() {
    for seed in [83_000_023, 83_000_039] {
        assert_eq!(Run::of(seed).execute().violation, None, "{seed}");
    }
}

/// A route recovers 11 ms after the provider has lost the address's route. The summary cannot know
/// of the second outage yet.
#[test]
fn the_summary_may_lag_behind_each_of_two_outages() {
    assert_eq!(Run::of(92_000_197).execute().violation, None);
}

/// The leader loses half of its packets. It gets one report of the owner, but no renewal.
#[test]
fn a_lossy_leader_leaves_a_routed_address_at_its_owner() {
    assert_eq!(Run::of(7_000_404).execute().violation, None);
}

#[test]
#[ignore = "takes 30 s"]
fn a_failing_run_is_shrunk() {
    let mistake = SeededBug::ScriptForgetsMaximum;
    let breaks = |run: &Run| run.execute().violation.map(|violation| violation.rule);

    // Pick a run with a moderate number of events. Each extra event costs more attempts, at half a
    // second each.
    let is_long = |run: &Run| {
        let report = run.execute();
        report.violation.is_some() && (10..=25).contains(&report.events)
    };
    let run = (1..1_000)
        .map(|seed| Run::of(seed).with(mistake))
        .find(is_long)
        .unwrap();
    let short = shrink(&run, |_| {}).unwrap();
    assert_eq!(breaks(&short), breaks(&run));

    let left = short.only.unwrap().len() as u64;
    let all = run.execute().events;
    assert!(left * 2 <= all, "{left} of {all}");
    assert!(
        shrink(&Run::of(run.seed), |_| {}).is_none(),
        "without the seeded bug no rule is violated"
    );
}
