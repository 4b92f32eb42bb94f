//! A voter counts only while it could carry a failover.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, withdrawal};
use std::time::Duration;
use twinsite_controller::report::RoundTrip;
use twinsite_controller::{
    FaultKind, Forecast, Headline, NodeReport, Notice, OperatorRefusal, Summary,
};
use twinsite_model::{BootTime, NodeId};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster in which `GRA_1` is the owner, and `WITNESS` leads.
fn three_voters() -> Cluster {
    let mut cluster =
        Cluster::new(|spec| spec.nodes.retain(|node| ![GRA_2, SBG_2].contains(&node.id)));
    cluster.run(SECOND);
    assert_eq!(summary(&cluster).headline, Headline::Ready);
    cluster
}

fn summary(cluster: &Cluster) -> Summary {
    let leader = &cluster.core.leader;
    leader
        .summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state)
        .unwrap()
}

/// Asserts that no failover is promised, because of a single problem with this text in its title.
#[track_caller]
fn assert_only_problem(cluster: &Cluster, expected: &str) {
    let summary = summary(cluster);
    assert_eq!(summary.headline, Headline::NoFailover);
    assert_eq!(cluster.explain().tolerated_failures, Some(0));

    let [problem] = &summary.problems[..] else {
        panic!("{summary:#?}")
    };
    let title = summary.problem_text(&cluster.core.state, problem).title;
    assert!(title.contains(expected), "{title}");
}

fn fill_disk(report: &mut NodeReport, node: NodeId) {
    if report.node == node {
        report
            .faults
            .insert(FaultKind::Disk, "the disk of /data is full".to_owned());
    }
}

fn delay_link(report: &mut NodeReport, ends: [NodeId; 2], ms: u64) {
    let time = RoundTrip::Takes(Duration::from_millis(ms));
    for [from, to] in [ends, [ends[1], ends[0]]] {
        if report.node == from {
            report.round_trips.insert(to, time);
        }
    }
}

#[test]
fn a_witness_with_a_full_disk_does_not_count() {
    let mut cluster = three_voters();
    cluster.adjust_report = |report| fill_disk(report, WITNESS);
    cluster.run(SECOND);

    assert_only_problem(&cluster, "wit-1 has a fault: the disk of /data is full");
    let response = cluster.request(withdrawal(SBG_1));
    assert!(matches!(
        response,
        Err(OperatorRefusal::WithdrawalEndsQuorum(_))
    ));
}

#[test]
fn an_owner_that_stops_for_its_disk_is_one_problem() {
    let problem = "gra-1 has stopped: the disk of /data is full";
    let mut cluster = three_voters();
    cluster.adjust_report = |report| {
        fill_disk(report, GRA_1);
        report.draining = report.node == GRA_1;
    };
    cluster.run(SECOND / 10);
    cluster.silent.insert(GRA_1);
    cluster.run(10 * SECOND);
    assert_eq!(cluster.owner_node(), Some(SBG_1));
    assert_only_problem(&cluster, problem);

    // The next incarnation has not found the fault yet.
    cluster.adjust_report = |_| {};
    cluster.silent.clear();
    cluster.record_incarnation(GRA_1, 1_001);
    cluster.run(2 * SECOND);
    assert_only_problem(&cluster, problem);

    cluster.run(4 * SECOND);
    assert_eq!(summary(&cluster).headline, Headline::Ready);
}

#[test]
fn a_voter_does_not_count_after_three_quick_crashes() {
    let mut cluster = three_voters();
    for incarnation in 1_001..=1_003 {
        assert_eq!(summary(&cluster).headline, Headline::Ready);
        cluster.record_incarnation(SBG_1, incarnation);
        cluster.run(SECOND);
    }
    assert_only_problem(&cluster, "sbg-1 does not count, because it keeps crashing");

    cluster.run(5 * SECOND);
    assert_eq!(summary(&cluster).headline, Headline::Ready);
}

#[test]
fn a_distant_witness_slows_a_failover_and_then_prevents_it() {
    let mut cluster = three_voters();
    cluster.adjust_report = |report| delay_link(report, [SBG_1, WITNESS], 30);
    cluster.run(SECOND);
    let Forecast::Possible { after_silence, .. } = cluster.explain().failover else {
        panic!("{:?}", cluster.explain())
    };
    assert!(after_silence.about >= cluster.wait() + Duration::from_millis(4 * 30));

    cluster.adjust_report = |report| delay_link(report, [SBG_1, WITNESS], 100);
    cluster.run(SECOND);
    assert_only_problem(&cluster, "wit-1 has a fault: a response from sbg-1 takes");
}

#[test]
fn a_witness_whose_disk_stays_slow_does_not_count() {
    let mut cluster = three_voters();
    cluster.adjust_report = |report| delay_link(report, [WITNESS, WITNESS], 200);
    cluster.run(SECOND);
    assert_only_problem(&cluster, "a write to its disk takes 200 ms");
}

#[test]
fn a_slow_link_of_the_owner_prevents_no_failover() {
    let mut cluster = three_voters();
    cluster.adjust_report = |report| delay_link(report, [GRA_1, WITNESS], 100);
    cluster.run(SECOND);
    assert_eq!(summary(&cluster).headline, Headline::Problems(1));
}

#[test]
fn faults_of_a_second_raise_no_alarm_and_move_no_address() {
    let mut cluster = three_voters();
    let owner = cluster.owner();
    cluster.notices.clear();

    cluster.adjust_report = |report| {
        fill_disk(report, GRA_1);
        delay_link(report, [SBG_1, WITNESS], 100);
    };
    cluster.run(SECOND);
    cluster.adjust_report = |_| {};
    cluster.run(5 * SECOND);

    assert_eq!(cluster.owner(), owner);
    assert!(
        !cluster
            .notices
            .iter()
            .any(|it| matches!(it, Notice::AlarmRaised(_)))
    );
}
