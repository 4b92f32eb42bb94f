//! Every process runs, and clients are not served. Only a difference between candidates moves the
//! address.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip, move_request};
use std::time::Duration;
use twinsite_controller::{
    Alarm, Drift, Forecast, Headline, Obstacle, OperatorAction, PathFault, Severity,
};
use twinsite_model::spec::ProviderKind;
use twinsite_model::{
    BootTime, ClusterSpec, MoveKind, MoveTarget, NodeId, OperationKind, Reason, SafetyRule,
};

const SECOND: Duration = Duration::from_secs(1);
const CANDIDATES: [NodeId; 4] = [GRA_1, GRA_2, SBG_1, SBG_2];

/// Returns a cluster whose witness is beyond the router, with a good headline.
fn cluster(change: impl FnOnce(&mut ClusterSpec)) -> Cluster {
    let mut cluster = Cluster::new(change);
    cluster.network.far_observer = Some(WITNESS);
    cluster.run_until("a good headline", |cluster| {
        headline(cluster) == Headline::Ready
    });
    cluster
}

fn routed() -> Cluster {
    cluster(|spec| spec.floating_ips[0].provider = ProviderKind::Ovh)
}

fn headline(cluster: &Cluster) -> Headline {
    cluster
        .core
        .leader
        .summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state)
        .unwrap()
        .headline
}

fn has_alarm(cluster: &Cluster, is_it: impl Fn(&Alarm) -> bool) -> bool {
    cluster.core.leader.alarms().iter().any(is_it)
}

/// Waits until the address has left its owner. Returns the time that this took.
#[track_caller]
fn time_to_move(cluster: &mut Cluster) -> Duration {
    let owner = cluster.owner_node();
    let took = cluster.run_until("the move", |cluster| cluster.owner_node() != owner);
    cluster.run_until("the end of the move", Cluster::is_settled);
    took
}

#[track_caller]
fn assert_stays(cluster: &mut Cluster) {
    let owner = cluster.owner();
    cluster.run(12 * SECOND);
    assert_eq!(cluster.owner(), owner);
}

#[test]
fn a_lost_carrier_is_a_counted_failover_after_one_second() {
    let mut cluster = cluster(|_| {});
    cluster.network.faults.insert(GRA_1, PathFault::NoCarrier);
    cluster.run(SECOND / 10);
    assert_eq!(headline(&cluster), Headline::NotServed(ip()));

    let took = time_to_move(&mut cluster);
    assert!(
        (SECOND * 9 / 10..SECOND * 3 / 2).contains(&took),
        "{took:?}"
    );

    let made = cluster.core.state.history.back().unwrap();
    assert_eq!(
        (made.kind, made.reason),
        (OperationKind::Failover, Reason::Unreachable)
    );
    assert_eq!(cluster.core.state.automatic_failovers.len(), 1);
}

#[test]
fn a_flapping_carrier_moves_nothing() {
    let mut cluster = cluster(|_| {});
    for _ in 0..10 {
        cluster.network.faults.insert(GRA_1, PathFault::NoCarrier);
        cluster.run(SECOND * 3 / 4);
        cluster.network.faults.clear();
        cluster.run(SECOND / 4);
    }
    assert_eq!(cluster.owner_node(), Some(GRA_1));
}

#[test]
fn cables_pulled_in_turn_are_followed_despite_the_breaker() {
    let mut cluster = cluster(|spec| spec.floating_ips[0].sites.truncate(1));
    for owner in [GRA_1, GRA_2, GRA_1, GRA_2] {
        cluster.network.faults.clear();
        cluster.run(SECOND / 10);
        cluster.network.faults = [(owner, PathFault::NoCarrier)].into();
        assert!(time_to_move(&mut cluster) < 2 * SECOND);
    }
}

#[test]
fn a_fault_of_all_hosts_raises_an_alarm_and_moves_nothing() {
    for fault in [
        PathFault::NoCarrier,
        PathFault::LostRoute,
        PathFault::GatewaySilent,
    ] {
        let mut cluster = cluster(|_| {});
        cluster.network.faults = CANDIDATES.map(|node| (node, fault)).into();
        cluster.network.dropped.extend(CANDIDATES);
        assert_stays(&mut cluster);

        let obstacle = Obstacle::OwnerBroken {
            node: GRA_1,
            why: fault.as_str().to_owned(),
        };
        assert!(has_alarm(&cluster, |alarm| *alarm
            == Alarm::NotServed {
                ip: ip(),
                obstacle: obstacle.clone()
            }));
    }
}

#[test]
fn a_closed_network_or_a_dead_probe_target_lowers_no_grade() {
    for fault in [PathFault::NoRoute, PathFault::TargetSilent] {
        let mut cluster = cluster(|_| {});
        cluster.network.faults = CANDIDATES.map(|node| (node, fault)).into();
        assert_stays(&mut cluster);
        assert_eq!(headline(&cluster), Headline::Ready);
    }
}

#[test]
fn a_missing_route_counts_only_if_no_probe_passes_the_router() {
    let mut cluster = cluster(|_| {});
    cluster.network.faults.insert(GRA_1, PathFault::NoRoute);
    assert_stays(&mut cluster);
    cluster.network.dropped.insert(GRA_1);
    assert!(time_to_move(&mut cluster) < 2 * SECOND);
}

#[test]
fn a_silent_probe_target_moves_the_address_unless_the_owner_is_busy() {
    let mut cluster = cluster(|_| {});
    cluster.network.far_observer = Some(GRA_1);
    cluster
        .network
        .faults
        .insert(GRA_1, PathFault::TargetSilent);
    cluster.network.busy.insert(GRA_1);
    assert_stays(&mut cluster);
    cluster.network.busy.clear();
    let took = time_to_move(&mut cluster);
    assert!((3 * SECOND..4 * SECOND).contains(&took), "{took:?}");
}

#[test]
fn a_stale_report_of_the_candidate_moves_nothing() {
    let mut cluster = cluster(|spec| {
        spec.profile = twinsite_model::Profile::Wan;
        spec.floating_ips[0].sites.truncate(1);
    });
    cluster.silent.insert(GRA_2);
    cluster.network.faults = CANDIDATES.map(|node| (node, PathFault::LostRoute)).into();
    cluster.network.dropped.extend(CANDIDATES);
    cluster.run(2 * SECOND);
    cluster.silent.clear();
    assert_stays(&mut cluster);
    assert_eq!(cluster.owner_node(), Some(GRA_1));
}

#[test]
fn an_owner_that_reaches_no_upstream_is_replaced() {
    let mut cluster = cluster(|_| {});
    cluster.network.without_upstreams.extend([GRA_1, GRA_2]);
    let took = time_to_move(&mut cluster);
    assert!((3 * SECOND..4 * SECOND).contains(&took), "{took:?}");
    assert_eq!(cluster.owner_node(), Some(SBG_1));
    cluster.network.without_upstreams.extend(CANDIDATES);
    assert_stays(&mut cluster);
    assert_eq!(headline(&cluster), Headline::NotServed(ip()));
}

#[test]
fn slow_probes_get_time_to_agree_on_the_upstreams() {
    let mut cluster = cluster(|spec| spec.health.interval.0 = 10 * SECOND);
    cluster.network.without_upstreams.insert(GRA_1);
    assert_stays(&mut cluster);
    assert!(time_to_move(&mut cluster) < 10 * SECOND);
}

#[test]
fn an_observer_beyond_the_router_outweighs_those_on_the_segment() {
    let mut cluster = cluster(|_| {});
    cluster.network.dropped.extend([GRA_1, GRA_2]);
    // A client on the segment is still served.
    cluster.client_port = Some(80);
    let took = time_to_move(&mut cluster);
    assert!((3 * SECOND..4 * SECOND).contains(&took), "{took:?}");
    assert_eq!(cluster.owner_node(), Some(SBG_1));
}

#[test]
fn an_observer_that_reaches_no_candidate_only_raises_an_alarm() {
    let mut cluster = cluster(|_| {});
    cluster.network.dropped.extend(CANDIDATES);
    cluster.network.traffic_until = Some(cluster.now);
    assert_stays(&mut cluster);
    assert!(has_alarm(&cluster, |alarm| *alarm
        == Alarm::Drift {
            ip: ip(),
            what: Drift::OutsideSilent
        }));
    assert_eq!(headline(&cluster).severity(), Severity::Critical);
}

#[test]
fn clients_from_beyond_the_router_veto_a_move() {
    let mut cluster = cluster(|_| {});
    cluster.network.dropped.insert(GRA_1);
    cluster.network.has_routed_clients = true;
    assert_stays(&mut cluster);
    assert_eq!(headline(&cluster), Headline::Problems(1));
}

#[test]
fn the_probe_of_the_owner_does_not_hide_silence() {
    let mut cluster = Cluster::new(|spec| spec.policy.failovers_max = 0);
    cluster.network.far_observer = Some(GRA_1);
    cluster.unreachable.insert(GRA_1);
    assert_stays(&mut cluster);
    assert!(has_alarm(&cluster, |alarm| *alarm
        == Alarm::Drift {
            ip: ip(),
            what: Drift::OutsideSilent
        }));

    let reports =
        cluster
            .core
            .leader
            .reports(BootTime(cluster.now), cluster.wall(), &cluster.core.state);
    assert_eq!(reports[0].floating_ips[&ip()].outside, None);
}

#[test]
fn heavy_loss_moves_the_address_unless_the_owner_is_busy() {
    let mut cluster = cluster(|_| {});
    cluster.network.lossy.insert(GRA_1);
    cluster.network.busy.insert(GRA_1);
    cluster.network.has_routed_clients = true;
    assert_stays(&mut cluster);
    assert_eq!(headline(&cluster), Headline::Lossy(ip()));
    cluster.network.busy.clear();
    assert!(time_to_move(&mut cluster) < 3 * SECOND);
}

#[test]
fn a_loss_adds_up_despite_missing_reports_and_lucky_probes() {
    let interruptions: [fn(&mut Cluster); 2] = [
        |cluster| cluster.network.lossy.clear(),
        |cluster| {
            let later = cluster.now + SECOND / 2;
            cluster.reports_from.insert(GRA_1, later);
        },
    ];
    for interrupt in interruptions {
        let mut cluster = cluster(|_| {});
        for _ in 0..4 {
            cluster.network.lossy.insert(GRA_1);
            cluster.run(SECOND * 3 / 4);
            interrupt(&mut cluster);
            cluster.run(SECOND / 2);
        }
        assert_ne!(cluster.owner_node(), Some(GRA_1));
    }
}

#[test]
fn a_loss_is_timed_while_the_owners_reports_are_lost_too() {
    let mut cluster = cluster(|_| {});
    cluster.network.lossy.insert(GRA_1);
    cluster.run(SECOND / 4);
    let later = cluster.now + 2 * SECOND;
    cluster.reports_from.insert(GRA_1, later);
    assert!(time_to_move(&mut cluster) < SECOND * 5 / 2);
}

#[test]
fn brief_losses_far_apart_move_nothing() {
    let mut cluster = cluster(|_| {});
    for _ in 0..5 {
        cluster.network.lossy.insert(GRA_1);
        cluster.run(SECOND);
        cluster.network.lossy.clear();
        cluster.run(4 * SECOND);
    }
    assert_eq!(cluster.owner_node(), Some(GRA_1));
}

#[test]
fn the_link_checks_locate_the_loss_that_the_only_observer_sees() {
    let mut cluster = routed();
    cluster.network.tightened.extend(CANDIDATES);
    cluster.network.is_from_start = true;
    cluster.network.lossy.insert(GRA_1);
    cluster.adjust_report = |report| {
        report.links.entry(WITNESS).or_default().loses_large_packets = true;
    };
    assert_stays(&mut cluster);

    cluster.adjust_report = |report| {
        report.links.entry(GRA_1).or_default().loses_large_packets = true;
    };
    assert!(time_to_move(&mut cluster) < 3 * SECOND);
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_move_that_restored_the_service_uses_up_no_attempt() {
    let mut cluster = routed();
    for _ in 0..2 {
        cluster.network.dropped = cluster.owner_node().into_iter().collect();
        assert!(time_to_move(&mut cluster) < 4 * SECOND);
        cluster.run(61 * SECOND);
    }
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_fault_that_follows_a_routed_address_uses_up_the_attempt() {
    let mut cluster = routed();
    cluster.network.dropped.insert(GRA_1);
    time_to_move(&mut cluster);

    let owner = cluster.owner_node();
    cluster.network.dropped = owner.into_iter().collect();
    cluster.run(90 * SECOND);
    assert_eq!(cluster.owner_node(), owner);
}

#[test]
fn loss_at_all_hosts_moves_nothing() {
    let mut cluster = cluster(|_| {});
    cluster.network.lossy.extend(CANDIDATES);
    assert_stays(&mut cluster);
    assert!(has_alarm(&cluster, |alarm| *alarm
        == Alarm::Drift {
            ip: ip(),
            what: Drift::OutsideLossy
        }));
}

#[test]
fn an_owner_that_serves_in_part_waits_for_the_breaker() {
    let mut cluster = cluster(|spec| spec.policy.failovers_max = 1);
    cluster.network.faults.insert(GRA_1, PathFault::NoCarrier);
    time_to_move(&mut cluster);
    cluster.network.lossy.extend(cluster.owner_node());
    assert_stays(&mut cluster);
}

#[test]
fn a_full_node_keeps_its_address() {
    let mut cluster = cluster(|_| {});
    cluster.unreachable.insert(GRA_1);
    cluster.network.full.insert(GRA_1);
    assert_stays(&mut cluster);
}

#[test]
fn a_routed_address_moves_after_three_leases_on_a_difference() {
    let breaks: [fn(&mut Cluster); 2] = [
        |cluster| {
            cluster.network.faults.insert(GRA_1, PathFault::NoCarrier);
            cluster.network.cut_off.insert(GRA_1);
        },
        |cluster| cluster.network.dropped.extend([GRA_1]),
    ];
    for fault in breaks {
        let mut cluster = routed();
        fault(&mut cluster);
        let took = time_to_move(&mut cluster);
        assert!((3 * SECOND..4 * SECOND).contains(&took), "{took:?}");
    }
}

#[test]
fn traffic_outweighs_the_loss_that_the_only_observer_sees() {
    let mut cluster = routed();
    cluster.network.lossy.insert(GRA_1);
    cluster.network.traffic_until = Some(Duration::MAX);
    assert_stays(&mut cluster);
    assert_eq!(headline(&cluster), Headline::Problems(1));
    cluster.network.traffic_until = None;
    assert!(time_to_move(&mut cluster) < 3 * SECOND);
}

#[test]
fn a_hidden_fault_of_a_standby_is_shown_and_needs_an_override() {
    let breaks: [fn(&mut Cluster); 3] = [
        |cluster| cluster.network.faults.extend([(GRA_2, PathFault::NoRoute)]),
        |cluster| cluster.network.dropped.extend([GRA_2]),
        |cluster| cluster.network.without_upstreams.extend([GRA_2]),
    ];

    for fault in breaks {
        let mut cluster = cluster(|spec| spec.floating_ips[0].sites.truncate(1));
        fault(&mut cluster);
        cluster.run(3 * SECOND);
        assert!(has_alarm(&cluster, |alarm| matches!(
            alarm,
            Alarm::NodeUnable { node: GRA_2, .. }
        )));
        assert_eq!(headline(&cluster), Headline::NoFailover);

        let request = |rules| {
            OperatorAction::Move(move_request(MoveKind::Switchover, MoveTarget::Best, rules))
        };
        assert!(cluster.request(request(&[])).is_err());
        assert!(cluster.request(request(&[SafetyRule::TargetReady])).is_ok());
    }
}

#[test]
fn a_broken_standby_still_replaces_a_dead_owner() {
    let mut cluster = cluster(|spec| spec.floating_ips[0].sites.truncate(1));
    cluster.network.faults.insert(GRA_2, PathFault::LostRoute);
    cluster.silent.insert(GRA_1);
    assert!(time_to_move(&mut cluster) < SECOND);
}

#[test]
fn no_failover_is_promised_without_a_spare_voter() {
    let mut cluster = cluster(|_| {});
    cluster.silent.extend([GRA_2, SBG_2]);
    cluster.run(SECOND);
    let Forecast::Impossible { why, .. } = cluster.explain().failover else {
        panic!("possible")
    };
    assert!(why[0].contains("2 of 5 voters"), "{why:?}");
}

#[test]
fn the_headline_is_good_only_on_evidence_from_outside() {
    let mut cluster = cluster(|_| {});
    cluster.outside = false;
    cluster.run(SECOND);
    assert_eq!(headline(&cluster), Headline::Unconfirmed);
    cluster.network.has_routed_clients = true;
    cluster.run(SECOND);
    assert_eq!(headline(&cluster), Headline::Ready);
}

/// Returns the time until the move of an address whose owner reports, but no longer renews.
fn time_to_move_without_renewals(mut cluster: Cluster) -> Duration {
    cluster.loses_renewals = true;
    cluster.run_until("the move", |cluster| cluster.running().is_some())
}

#[test]
fn only_a_routed_address_waits_for_an_owner_that_reports_without_a_lease() {
    let delay = routed().core.state.spec.unwrap().timing().detection_time();
    let shared = time_to_move_without_renewals(cluster(|_| {}));
    let routed = time_to_move_without_renewals(routed());

    assert!(shared < delay, "{shared:?}");
    assert_eq!(routed, shared + delay);
}

#[test]
fn a_routed_address_stays_if_the_renewals_of_its_owner_resume() {
    let mut cluster = routed();
    let owner = cluster.owner();
    cluster.loses_renewals = true;
    cluster.run(2 * cluster.wait());
    cluster.loses_renewals = false;
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.owner(), owner);
}
