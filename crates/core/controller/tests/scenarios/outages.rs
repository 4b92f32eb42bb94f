//! Outages, with and without a move of the address.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip, move_request};
use std::time::Duration;
use twinsite_controller::{Headline, OperatorAction};
use twinsite_model::{BootTime, MoveKind, MoveTarget, Profile};

const SECOND: Duration = Duration::from_secs(1);

fn healthy() -> Cluster {
    let mut cluster = Cluster::unplaced(|spec| spec.profile = Profile::Wan);
    cluster.report_interval = Duration::from_millis(25);
    cluster.run_until("the address is placed", Cluster::is_settled);

    cluster.time_step = Duration::from_millis(25);
    cluster.run(10 * SECOND);
    assert_eq!(
        cluster.core.state.outages.last(&ip()),
        None,
        "the first placement ends no outage"
    );
    cluster
}

/// Returns the length of the last outage, which must have ended, and whether that is only a lower
/// bound.
fn recorded(cluster: &mut Cluster) -> (Duration, bool) {
    cluster.run(10 * SECOND);
    let outage = cluster.core.state.outages.last(&ip()).unwrap();
    (
        outage.ended.unwrap().since(outage.began),
        outage.is_lower_bound,
    )
}

#[test]
fn a_lost_site_counts_from_the_last_sign_of_life() {
    let mut cluster = healthy();
    cluster.silent.extend([GRA_1, GRA_2]);
    let waited = cluster.run_until("the next owner", |it| it.owner_node() != Some(GRA_1));
    let (length, is_lower_bound) = recorded(&mut cluster);
    assert!(
        length.abs_diff(waited) < SECOND / 2 && !is_lower_bound,
        "{length:?} for {waited:?}"
    );
}

#[test]
fn dead_upstreams_are_an_outage_without_a_move() {
    let mut cluster = healthy();
    cluster.fail_upstreams("gra");
    cluster.fail_upstreams("sbg");
    cluster.run(20 * SECOND);
    cluster.sick.clear();
    let (length, is_lower_bound) = recorded(&mut cluster);
    assert!(
        length.abs_diff(20 * SECOND) < 2 * SECOND && !is_lower_bound,
        "{length:?}"
    );
    assert_eq!(cluster.owner_node(), Some(GRA_1));
}

#[test]
fn a_moment_of_service_does_not_split_an_outage() {
    let mut cluster = healthy();
    for _ in 0..2 {
        cluster.fail_upstreams("gra");
        cluster.fail_upstreams("sbg");
        cluster.run(4 * SECOND);
        cluster.sick.clear();
        cluster.run(SECOND / 2);
    }

    assert!(recorded(&mut cluster).0 > 8 * SECOND);
    assert_eq!(cluster.core.state.outages.entries.len(), 1);
}

#[test]
fn a_planned_move_is_no_outage() {
    let mut cluster = healthy();
    let request = move_request(MoveKind::Switchover, MoveTarget::Node(SBG_1), &[]);
    cluster.request(OperatorAction::Move(request)).unwrap();
    cluster.run(10 * SECOND);
    assert_eq!(
        (cluster.owner_node(), cluster.core.state.outages.last(&ip())),
        (Some(SBG_1), None)
    );
}

#[test]
fn a_power_cut_counts_although_the_failover_after_it_is_short() {
    for is_reported_late in [false, true] {
        let mut cluster = healthy();
        let gap = (cluster.now, cluster.now + 100 * SECOND);
        cluster.now = gap.1;
        cluster.quorum_gap = (!is_reported_late).then_some(gap);
        cluster.elect();
        for node in [GRA_1, GRA_2, SBG_1, SBG_2, WITNESS] {
            cluster.record_incarnation(node, 1_000);
        }
        cluster.run_until("a failover", |it| it.running().is_some());
        cluster.quorum_gap = Some(gap);
        cluster.run_until("an owner", Cluster::is_settled);

        let waited = cluster.since(gap.0);
        let (length, is_lower_bound) = recorded(&mut cluster);
        assert!(
            is_lower_bound && (95 * SECOND..=waited).contains(&length),
            "{length:?} for {waited:?}"
        );
    }
}

#[test]
fn a_dead_address_is_critical_while_it_moves() {
    let mut cluster = healthy();
    cluster.silent.insert(GRA_1);
    cluster.unable.extend([GRA_2, SBG_1, SBG_2]);
    cluster.run(5 * SECOND);
    cluster.run_until("a move", |it| it.running().is_some());
    let summary =
        cluster
            .core
            .leader
            .summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state);
    assert_eq!(summary.unwrap().headline, Headline::NotServed(ip()));
}

#[test]
fn a_host_without_a_vote_is_no_lost_voter() {
    let mut cluster = healthy();
    cluster
        .core
        .leader
        .set_voters([GRA_1, SBG_1, WITNESS].into());
    cluster.silent.extend([GRA_2, SBG_2]);
    cluster.run(20 * SECOND);
    assert_eq!(cluster.core.leader.alarms(), []);
    assert_eq!(cluster.explain().tolerated_failures, Some(1));
}
