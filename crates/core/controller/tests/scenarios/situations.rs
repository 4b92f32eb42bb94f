//! The table of situations, for one node at each site, a witness beyond the router, two ports and
//! the timings `wan`.

use crate::cluster::{Cluster, GRA_1 as GRA, SBG_1 as SBG, WITNESS, ip, move_request};
use std::time::Duration;
use twinsite_controller::PathFault::{GatewaySilent, LostRoute, NoCarrier, NoRoute};
use twinsite_controller::{Alarm, Grade, OperatorAction, PathFault, Severity};
use twinsite_model::{
    BootTime, MoveKind, MoveTarget, NodeId, Outcome, Profile, SafetyRule, Verdict,
};

const SECOND: Duration = Duration::from_secs(1);
const BOTH: [NodeId; 2] = [GRA, SBG];
const ALL: [NodeId; 3] = [GRA, SBG, WITNESS];

const STAYS: Option<u64> = None;
const SHORT: Option<u64> = Some(1);
const LONG: Option<u64> = Some(9);

const READY: Severity = Severity::Good;
const WARNING: Severity = Severity::Warning;
const CRITICAL: Severity = Severity::Critical;

/// Makes a test of each row: evidence => grades of owner and standby, seconds until the move,
/// headline, alarms.
///
/// Grades and headline are the last ones before a move. The alarms are those at the end, each with
/// a part of its text.
macro_rules! situations {
    ($($name:ident: $evidence:expr => [$owner:ident, $standby:ident], $moves:expr, $headline:expr, $alarms:expr;)*) => {$(
        #[test]
        fn $name() {
            check($evidence, [Grade::$owner, Grade::$standby], $moves, $headline, &$alarms);
        }
    )*};
}

situations! {
    // Faults of the owner.
    no_fault: |c| { c.network.has_routed_clients = true; }
        => [Good, Good], STAYS, READY, [];
    owner_loses_carrier: |c| { break_path(c, GRA, NoCarrier); }
        => [Dead, Good], SHORT, CRITICAL, ["no-standby", "node-unable"];
    owner_loses_route: |c| { break_path(c, GRA, LostRoute); }
        => [Dead, Good], SHORT, CRITICAL, ["no-standby", "node-unable"];
    owner_loses_gateway: |c| { break_path(c, GRA, GatewaySilent); }
        => [Dead, Good], LONG, CRITICAL, ["no-standby", "node-unable"];
    router_drops_owner: |c| { c.network.dropped.insert(GRA); stop_traffic(c); }
        => [Dead, Good], LONG, CRITICAL, ["no-standby", "node-unable"];
    owner_loses_upstreams: |c| { c.network.without_upstreams.insert(GRA); }
        => [Dead, Good], LONG, CRITICAL, ["no-standby", "node-unable"];
    owner_loses_packets: |c| { c.network.lossy.insert(GRA); keep_traffic(c); }
        => [Impaired, Good], Some(6), CRITICAL, ["no-standby", "node-unable"];
    owner_closes_one_port: |c| { c.network.closed.insert((GRA, 443)); }
        => [Impaired, Good], LONG, CRITICAL, ["no-standby", "node-unable 443"];
    owner_admits_only_open_connections: |c| { c.network.cut_off.insert(GRA); keep_traffic(c); }
        => [Dead, Good], LONG, CRITICAL, ["no-standby", "node-unable"];
    owner_lacks_files: |c| { c.network.without_files.insert(GRA); }
        => [Impaired, Good], LONG, WARNING, ["no-standby", "node-degraded files"];
    site_loses_upstreams: |c| { c.fail_upstreams("gra"); }
        => [Impaired, Good], LONG, WARNING, ["site-unhealthy"];
    client_fills_owner: |c| { c.network.full.insert(GRA); c.unreachable.insert(GRA); }
        => [Unknown, Good], STAYS, CRITICAL, ["drift"];
    owner_loses_unused_default_route: |c| { c.network.faults.insert(GRA, LostRoute); }
        => [Good, Good], STAYS, READY, [];

    // Faults that all hosts share.
    all_lose_routes: |c| { break_path(c, GRA, LostRoute); break_path(c, SBG, LostRoute); }
        => [Dead, Dead], STAYS, CRITICAL, ["not-served", "node-unable"];
    gateway_dies: |c| { break_path(c, GRA, GatewaySilent); break_path(c, SBG, GatewaySilent); }
        => [Dead, Dead], STAYS, CRITICAL, ["not-served", "node-unable"];
    router_drops_all: |c| { c.network.dropped.extend(BOTH); stop_traffic(c); }
        => [Impaired, Impaired], STAYS, CRITICAL, ["drift"];
    all_lose_packets: |c| { c.network.lossy.extend(BOTH); }
        => [Impaired, Impaired], STAYS, CRITICAL, ["drift"];
    all_close_one_port: |c| { close_everywhere(c, 443); }
        => [Impaired, Impaired], STAYS, CRITICAL, ["drift 443"];
    all_lack_files: |c| { c.network.without_files.extend(BOTH); }
        => [Impaired, Impaired], STAYS, WARNING, ["node-degraded", "node-degraded"];
    switch_reboots: |c| { reboot_switch(c); }
        => [Good, Good], STAYS, READY, [];
    all_upstreams_restart: |c| { restart_upstreams(c); }
        => [Good, Good], STAYS, READY, [];
    only_https_was_ever_open: |c| { *c = with_only_https(); }
        => [Good, Good], STAYS, WARNING, ["node-degraded port 80"];

    sites_lose_each_other: |c| { c.network.are_sites_apart = true; }
        => [Good, Impaired], STAYS, WARNING, ["site-unhealthy"];

    // Doubt about the standby.
    firewalls_are_tightened: |c| { c.network.tightened.extend(BOTH); }
        => [Good, Unknown], STAYS, READY, [];
    tightened_owner_loses_upstreams: |c| { c.network.tightened.extend(BOTH); c.network.without_upstreams.insert(GRA); }
        => [Dead, Unknown], LONG, CRITICAL, ["no-standby", "node-unable"];
    standby_closes_one_port: |c| { c.network.closed.insert((SBG, 443)); }
        => [Good, Impaired], STAYS, WARNING, ["no-standby", "node-unable 443"];
    standby_was_never_reached: |c| { c.network.is_from_start = true; c.network.dropped.insert(SBG); }
        => [Good, Impaired], STAYS, WARNING, ["no-standby", "node-unable"];
    standby_lacks_files: |c| { c.network.without_files.insert(SBG); }
        => [Good, Impaired], STAYS, WARNING, ["no-standby", "node-degraded files"];
    router_ignores_standby_of_dead_owner: |c| { c.network.faults.insert(SBG, NoRoute); c.network.without_upstreams.insert(GRA); }
        => [Dead, Impaired], LONG, CRITICAL, ["no-standby", "node-unable"];
    impaired_owner_has_impaired_standby: |c| { c.network.lossy.insert(GRA); c.network.without_files.insert(SBG); }
        => [Impaired, Impaired], STAYS, CRITICAL, ["no-standby", "drift", "node-degraded"];

    // Faults of the observer.
    owner_bans_witness: |c| { c.network.dropped.insert(GRA); keep_traffic(c); }
        => [Good, Good], STAYS, WARNING, ["node-degraded its probes"];
    witness_loses_uplink: |c| { c.network.cut_off.insert(WITNESS); keep_traffic(c); }
        => [Good, Unknown], STAYS, WARNING, ["node-degraded its probes"];
    witness_loses_uplink_after_one_visit: |c| { c.network.cut_off.insert(WITNESS); c.network.visit_at = Some(c.now); }
        => [Good, Unknown], STAYS, WARNING, ["node-degraded its probes"];
    witness_loses_packets: |c| { c.network.has_lossy_observer = true; }
        => [Good, Unknown], STAYS, WARNING, ["node-degraded its probes"];
}

fn check(
    evidence: fn(&mut Cluster),
    grades: [Grade; 2],
    moves: Option<u64>,
    headline: Severity,
    alarms: &[&str],
) {
    let mut cluster = cluster();
    evidence(&mut cluster);
    let began = cluster.now;
    let mut last = None;
    while cluster.moves_wanted() == 1 && cluster.since(began) < 70 * SECOND {
        let candidates = cluster.explain().candidates;
        let grade = |node| candidates.iter().find(|it| it.node == node).unwrap().grade;
        last = Some((BOTH.map(grade), severity(&cluster)));
        cluster.run(SECOND / 4);
        assert!(
            severity(&cluster) <= headline,
            "after {:?}",
            cluster.since(began)
        );
    }

    assert_eq!(
        (cluster.moves_wanted() > 1).then(|| cluster.since(began).as_secs()),
        moves
    );
    assert_eq!(last, Some((grades, headline)));

    cluster.run(20 * SECOND);
    assert_eq!(cluster.moves_wanted() - 1, usize::from(moves.is_some()));
    assert_eq!(
        cluster.owner_node(),
        Some(if moves.is_some() { SBG } else { GRA })
    );
    assert_alarms(&cluster, alarms);
}

fn cluster() -> Cluster {
    let mut cluster = unplaced();
    cluster.run_until("a good headline", |cluster| severity(cluster) == READY);
    cluster
}

fn with_only_https() -> Cluster {
    let mut cluster = unplaced();
    cluster.network.is_from_start = true;
    close_everywhere(&mut cluster, 80);
    cluster.run_until("the placement", Cluster::is_settled);
    cluster
}

fn unplaced() -> Cluster {
    let mut cluster = Cluster::unplaced(|spec| {
        spec.profile = Profile::Wan;
        spec.nodes.retain(|node| ALL.contains(&node.id));
        spec.floating_ips[0].ports = vec![80, 443];
    });
    cluster.time_step = SECOND / 4;
    cluster.network.far_observer = Some(WITNESS);
    cluster
}

fn severity(cluster: &Cluster) -> Severity {
    cluster
        .core
        .leader
        .summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state)
        .unwrap()
        .headline
        .severity()
}

#[track_caller]
fn assert_alarms(cluster: &Cluster, expected: &[&str]) {
    let raised = cluster.core.leader.alarms();
    let matches = |(alarm, expected): (&Alarm, &&str)| {
        let (name, text) = expected.split_once(' ').unwrap_or((expected, ""));
        alarm.as_str() == name && format!("{alarm:?}").contains(text)
    };
    assert!(
        raised.len() == expected.len() && raised.iter().zip(expected).all(matches),
        "{raised:?}"
    );
}

fn break_path(cluster: &mut Cluster, node: NodeId, fault: PathFault) {
    cluster.network.faults.insert(node, fault);
    cluster.network.dropped.insert(node);
    cluster
        .network
        .cut_off
        .extend((fault == NoCarrier).then_some(node));
}

fn close_everywhere(cluster: &mut Cluster, port: u16) {
    cluster.network.closed.extend(BOTH.map(|node| (node, port)));
}

fn keep_traffic(cluster: &mut Cluster) {
    cluster.network.traffic_until = Some(Duration::MAX);
}

fn stop_traffic(cluster: &mut Cluster) {
    cluster.network.traffic_until = Some(cluster.now);
}

/// The standby's carrier returns first, and both ports forward late.
fn reboot_switch(cluster: &mut Cluster) {
    cluster.network.faults = BOTH.map(|node| (node, NoCarrier)).into();
    cluster.network.cut_off.extend(BOTH);
    cluster.run(12 * SECOND);
    cluster.network.faults.remove(&SBG);
    cluster.run(SECOND * 5 / 2);
    cluster.network.faults.clear();
    cluster.run(6 * SECOND);
    assert_eq!(
        cluster.core.leader.health_digest().unreached,
        [ip()].into(),
        "the owner announces again"
    );

    cluster.network.cut_off.clear();
    cluster.run(2 * SECOND);
    assert_eq!(cluster.core.leader.health_digest().unreached, [].into());
}

/// The owner's site stops first, and returns last.
fn restart_upstreams(cluster: &mut Cluster) {
    cluster.fail_upstreams("gra");
    cluster.run(2 * SECOND);
    cluster.fail_upstreams("sbg");
    cluster.run(20 * SECOND);
    cluster.sick.retain(|name| name.starts_with("gra"));
    cluster.run(5 * SECOND);
    cluster.sick.clear();
    cluster.run(2 * SECOND);
}

/// Lets a fault follow the owner, with a new leader after each move. Returns the second of each
/// move.
fn follow_owner(cluster: &mut Cluster, seconds: u64, fault: fn(&mut Cluster, NodeId)) -> Vec<u64> {
    let has_moved = |_: &u64| {
        let owner = cluster.owner_node().unwrap();
        fault(cluster, owner);
        cluster.run(SECOND);
        (cluster.owner_node() != Some(owner))
            .then(|| cluster.elect())
            .is_some()
    };
    (0..seconds).filter(has_moved).collect()
}

fn block_upstreams(cluster: &mut Cluster, node: NodeId) {
    cluster.network.without_upstreams = [node].into();
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_fault_that_follows_the_owner_moves_the_address_ever_less() {
    let mut cluster = cluster();
    let moves = follow_owner(&mut cluster, 1_300, block_upstreams);
    let minutes: Vec<_> = moves
        .windows(2)
        .map(|pair| (pair[1] - pair[0]) / 60)
        .collect();
    assert_eq!(minutes, [1, 1, 4, 4, 10], "{moves:?}");
    assert_alarms(&cluster, &["not-served the address stays", "breaker-open"]);

    cluster.network.without_upstreams.clear();
    cluster.time_step = SECOND;
    cluster.run(3_600 * SECOND);
    assert_eq!(
        follow_owner(&mut cluster, 180, block_upstreams).len(),
        3,
        "a quiet hour resets the back-off"
    );
}

#[test]
fn a_move_that_does_not_help_ends_no_alarm() {
    let mut cluster = cluster();
    cluster.network.closed.insert((GRA, 443));
    let has_alarm = |cluster: &Cluster| cluster.core.leader.alarms().iter().any(Alarm::is_critical);
    cluster.run_until("the move", |cluster| cluster.moves_wanted() > 1);
    close_everywhere(&mut cluster, 443);
    for _ in 0..160 {
        cluster.run(SECOND / 4);
        assert!(has_alarm(&cluster), "at {:?}", cluster.now);
    }
    assert_eq!(cluster.owner_node(), Some(SBG));
}

#[test]
fn a_rate_limit_for_probes_moves_the_address_once() {
    let mut cluster = cluster();
    keep_traffic(&mut cluster);
    assert_eq!(
        follow_owner(&mut cluster, 700, |cluster, node| cluster.network.lossy =
            [node].into())
        .len(),
        1
    );
}

#[test]
fn a_lost_lease_or_carrier_never_waits_for_the_back_off() {
    let faults: [fn(&mut Cluster); 2] = [
        |cluster| break_path(cluster, SBG, NoCarrier),
        |cluster| cluster.silent.extend([SBG]),
    ];
    for fault in faults {
        let mut cluster = cluster();
        assert_eq!(follow_owner(&mut cluster, 25, block_upstreams).len(), 1);
        fault(&mut cluster);
        cluster.run_until_within("the move", 5 * SECOND, |cluster| {
            cluster.owner_node() == Some(GRA)
        });
    }
}

#[test]
fn a_move_is_verified_for_each_port_from_beyond_the_router() {
    let faults: [fn(&mut Cluster); 2] = [
        |cluster| cluster.network.closed.extend([(SBG, 443)]),
        |cluster| cluster.network.dropped.extend([SBG]),
    ];

    for fault in faults {
        let mut cluster = cluster();
        fault(&mut cluster);
        cluster.run(SECOND);
        let request = |rules| {
            OperatorAction::Move(move_request(MoveKind::Switchover, MoveTarget::Best, rules))
        };
        assert!(cluster.request(request(&[])).is_err());

        cluster
            .request(request(&[SafetyRule::TargetReady]))
            .unwrap();
        cluster.run_until("the end of the move", Cluster::is_settled);
        assert_eq!(
            cluster.core.state.history.back().unwrap().ended.unwrap().1,
            Outcome::Unverified
        );
    }
}

#[test]
fn an_alarm_outlasts_a_change_of_leader_unless_it_is_over() {
    let mut cluster = cluster();
    cluster.fail_upstreams("sbg");
    cluster.run(10 * SECOND);
    cluster.elect();
    for _ in 0..40 {
        assert_eq!(
            cluster.core.leader.health_digest().alarms,
            [("site-unhealthy", 1)].into()
        );
        cluster.run(SECOND / 4);
    }

    cluster.sick.clear();
    cluster.elect();
    cluster.run(3 * SECOND);
    assert_eq!(cluster.core.leader.health_digest().alarms, [].into());
}

#[test]
fn a_leader_that_hears_no_majority_does_not_judge_the_service() {
    let mut cluster = cluster();
    cluster.are_silent_hosts_off = true;
    cluster.silent.extend(BOTH);
    cluster.run(20 * SECOND);
    assert_alarms(&cluster, &["redundancy-lost", "no-standby"]);
}

fn unhealthy_sites(cluster: &Cluster) -> Vec<&str> {
    let state = &cluster.core.state;
    let upstreams = state.spec.iter().flat_map(|spec| &spec.upstreams);
    let unhealthy = upstreams.filter(|upstream| state.verdict(&upstream.name) != Verdict::Healthy);
    let mut sites: Vec<_> = unhealthy.map(|upstream| upstream.site.as_str()).collect();
    sites.dedup();
    sites
}

#[test]
fn the_site_of_the_owner_decides_a_lasting_tie_of_health_votes() {
    let mut cluster = cluster();
    cluster.network.are_sites_apart = true;
    cluster.run(10 * SECOND);
    assert_eq!(unhealthy_sites(&cluster), ["sbg"]);

    let request = move_request(
        MoveKind::Switchover,
        MoveTarget::Best,
        &[SafetyRule::TargetHealthy],
    );
    cluster.request(OperatorAction::Move(request)).unwrap();
    cluster.run_until("the end of the move", Cluster::is_settled);
    assert_eq!(
        unhealthy_sites(&cluster),
        [""; 0],
        "the new owner's upstreams return immediately"
    );
    cluster.run(10 * SECOND);
    assert_eq!(unhealthy_sites(&cluster), ["gra"]);
}

#[test]
fn a_short_cut_or_an_owner_without_upstreams_ejects_none_of_the_other_site() {
    let faults: [fn(&mut Cluster, u32); 2] = [
        |cluster, second| cluster.network.are_sites_apart = second % 10 < 8,
        // Its probes fail one after the other.
        |cluster, second| {
            cluster.network.are_sites_apart = true;
            cluster
                .network
                .without_upstreams
                .extend((second == 2).then_some(GRA));
        },
    ];

    for fault in faults {
        let mut cluster = cluster();
        for second in 0..30 {
            fault(&mut cluster, second);
            cluster.run(SECOND);
            assert!(
                !unhealthy_sites(&cluster).contains(&"sbg"),
                "after {second} s"
            );
        }
    }
}

#[test]
fn a_move_for_a_lost_route_leaves_the_attempt_for_failing_probes() {
    let mut cluster = cluster();
    break_path(&mut cluster, GRA, LostRoute);
    cluster.run_until("the first move", |cluster| {
        cluster.owner_node() == Some(SBG) && cluster.is_settled()
    });
    cluster.network.faults.clear();
    cluster.network.dropped.clear();
    cluster.network.lossy.insert(SBG);
    keep_traffic(&mut cluster);
    cluster.run_until_within("the second move", 70 * SECOND, |cluster| {
        cluster.owner_node() == Some(GRA)
    });
}
