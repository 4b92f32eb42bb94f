//! A move ends when the clients have moved, and its result is remembered.

use crate::cluster::{Cluster, GRA_1, GRA_2, PacketWay, SBG_1, SBG_2, WITNESS, ip, move_request};
use std::time::Duration;
use twinsite_controller::{
    Alarm, Forecast, Headline, Input, NodeReport, OperatorAction, PathQuality, ReleaseSource,
    Summary,
};
use twinsite_model::spec::{HumanDuration, ProviderKind};
use twinsite_model::{
    BootTime, Command, MoveKind, MoveRequest, MoveTarget, NodeId, Outcome, Profile, Revision, Step,
};

const SECOND: Duration = Duration::from_secs(1);
/// A tenth of the default. A busy provider then gets one minute, and an idle one 12 s.
const PROVIDER_CALL: Duration = SECOND;

/// Returns a cluster whose address is routed to the first node.
fn routed() -> Cluster {
    let mut cluster = Cluster::new(|spec| {
        spec.profile = Profile::Wan;
        spec.timing.provider_call = Some(HumanDuration(PROVIDER_CALL));
        spec.floating_ips[0].provider = ProviderKind::Ovh;
        spec.floating_ips[0].interface = None;
    });
    cluster.time_step = Duration::from_millis(250);
    cluster.now = Duration::from_secs(cluster.now.as_secs() + 1);
    cluster.run(5 * SECOND);
    assert_eq!(cluster.provider.to, Some(GRA_1));
    cluster
}

fn switchover(node: NodeId) -> MoveRequest {
    move_request(MoveKind::Switchover, MoveTarget::Node(node), &[])
}

fn begin_move(cluster: &mut Cluster, node: NodeId) {
    cluster
        .request(OperatorAction::Move(switchover(node)))
        .unwrap();
}

fn finish_move(cluster: &mut Cluster) -> Outcome {
    cluster.run_until_within("the move's end", 100 * SECOND, Cluster::is_settled);
    let (_, outcome) = cluster.core.state.history.back().unwrap().ended.unwrap();
    outcome
}

fn summary(cluster: &Cluster) -> Summary {
    let now = BootTime(cluster.now);
    let leader = &cluster.core.leader;
    leader
        .summary(now, cluster.wall(), &cluster.core.state)
        .unwrap()
}

fn receivers(cluster: &Cluster) -> Vec<NodeId> {
    summary(cluster).receivers[&ip()].iter().copied().collect()
}

fn failed_standbys(cluster: &Cluster) -> Vec<(NodeId, String)> {
    let alarms = cluster.core.leader.alarms().into_iter();
    let failures = alarms.filter_map(|alarm| match alarm {
        Alarm::MoveFailed { node, why, .. } => Some((node, why)),
        _ => None,
    });
    failures.collect()
}

/// Returns the target and the outage of a failover from a silent owner.
fn forecast(cluster: &Cluster) -> (NodeId, Duration) {
    match cluster.explain().failover {
        Forecast::Possible {
            target,
            after_silence,
            ..
        } => (target, after_silence.about),
        other => panic!("{other:?}"),
    }
}

/// Moves the address to `node`, at which no packet arrives, and then back.
fn fail_and_return(cluster: &mut Cluster, node: NodeId) {
    cluster.provider.packets = PacketWay::Nowhere;
    begin_move(cluster, node);
    assert_eq!(finish_move(cluster), Outcome::Unverified);

    begin_move(cluster, GRA_1);
    cluster.run_until("the way back", |it| it.owner_node() == Some(GRA_1));
    cluster.provider.packets = PacketWay::ToOwner;
    assert_eq!(finish_move(cluster), Outcome::Verified);
    cluster.run(10 * SECOND);
}

#[test]
fn a_move_waits_for_a_busy_provider_and_raises_an_alarm_meanwhile() {
    let mut cluster = routed();
    cluster.provider.slow = true;
    begin_move(&mut cluster, SBG_1);
    let is_pending = |it: &Cluster| {
        let alarms = it.core.leader.alarms();
        alarms.contains(&Alarm::FailoverPending { ip: ip() })
    };
    cluster.run(10 * PROVIDER_CALL);
    assert!(!is_pending(&cluster));

    cluster.run(40 * PROVIDER_CALL);
    assert_eq!(cluster.step(), Some(Step::Observe));
    assert!(
        is_pending(&cluster),
        "the long wait must not delay the alarm"
    );

    cluster.provider.busy = false;
    cluster.provider.to = Some(SBG_1);
    assert_eq!(finish_move(&mut cluster), Outcome::Verified);
    assert_eq!(receivers(&cluster), [SBG_1]);
}

#[test]
fn the_former_owner_counts_as_a_receiver_after_the_wait_has_ended() {
    let mut cluster = routed();
    cluster.provider.slow = true;
    cluster.provider.packets = PacketWay::To(GRA_1);
    begin_move(&mut cluster, SBG_1);
    assert_eq!(finish_move(&mut cluster), Outcome::Unverified);
    assert_eq!(receivers(&cluster), [GRA_1, SBG_1]);
    assert_eq!(cluster.plan(&switchover(SBG_2)).other_receivers, [GRA_1]);

    // The late arrival corrects the record.
    assert!(cluster.core.state.move_failure(&ip(), SBG_1).is_some());
    cluster.provider.busy = false;
    cluster.provider.to = Some(SBG_1);
    cluster.provider.packets = PacketWay::ToOwner;
    cluster.run(2 * SECOND);
    assert_eq!(receivers(&cluster), [SBG_1]);
    assert_eq!(cluster.core.state.move_failure(&ip(), SBG_1), None);
}

#[test]
fn an_owner_is_judged_by_probes_only_after_the_provider_has_ended_its_task() {
    let mut cluster = routed();
    cluster.provider.slow = true;
    cluster.unreachable.insert(SBG_1);
    begin_move(&mut cluster, SBG_1);
    cluster.run(150 * PROVIDER_CALL);
    assert!(cluster.is_settled());
    assert_eq!(cluster.owner_node(), Some(SBG_1));

    cluster.provider.busy = false;
    cluster.provider.to = Some(SBG_1);
    cluster.run_until("the next move", |it| it.owner_node() != Some(SBG_1));
}

#[test]
fn probes_from_before_a_late_route_do_not_count_against_the_owner() {
    let mut cluster = routed();
    cluster.provider.slow = true;
    cluster.unreachable.insert(SBG_1);
    begin_move(&mut cluster, SBG_1);
    cluster.run(150 * PROVIDER_CALL);

    // The probes need a moment to find the new route.
    cluster.provider.busy = false;
    cluster.provider.to = Some(SBG_1);
    cluster.run(SECOND);
    cluster.unreachable.clear();
    cluster.run(30 * SECOND);
    assert!(cluster.is_settled());
    assert_eq!(cluster.owner_node(), Some(SBG_1));
}

#[test]
fn a_move_that_has_waited_for_an_earlier_task_also_waits_for_its_own() {
    let mut cluster = routed();
    cluster.provider.slow = true;
    begin_move(&mut cluster, SBG_1);
    cluster.run(SECOND);
    cluster.silent.insert(SBG_1);
    cluster.run(20 * PROVIDER_CALL);

    cluster.provider.busy = false;
    cluster.provider.to = Some(SBG_1);
    cluster.run(20 * PROVIDER_CALL);
    assert!(cluster.provider.busy, "the second call was made");
    assert_eq!(cluster.step(), Some(Step::Observe));

    cluster.provider.busy = false;
    cluster.provider.to = cluster.owner_node();
    assert_eq!(finish_move(&mut cluster), Outcome::Verified);
}

#[test]
fn a_move_waits_for_packets_that_lag_behind_the_api() {
    let mut cluster = routed();
    cluster.provider.packets = PacketWay::To(GRA_1);
    begin_move(&mut cluster, SBG_1);
    cluster.run(40 * PROVIDER_CALL);
    assert_eq!(cluster.provider.to, Some(SBG_1));
    assert_eq!(cluster.step(), Some(Step::Verify));

    cluster.provider.packets = PacketWay::ToOwner;
    assert_eq!(finish_move(&mut cluster), Outcome::Verified);
}

#[test]
fn a_lagging_route_does_not_delay_the_failover_from_a_lost_target() {
    let mut cluster = routed();
    cluster.provider.packets = PacketWay::To(GRA_1);
    begin_move(&mut cluster, SBG_1);
    cluster.run(5 * SECOND);

    cluster.silent.insert(SBG_1);
    let took = cluster.run_until("the failover", |it| it.owner_node() != Some(SBG_1));
    assert!(took < cluster.wait() + SECOND, "{took:?}");
}

#[test]
fn a_failed_task_is_retried_after_a_pause_and_its_reason_is_kept() {
    let mut cluster = routed();
    cluster.time_step = Duration::from_millis(25);
    cluster.provider.fails_tasks = true;
    cluster.provider.packets = PacketWay::To(GRA_1);
    let calls = |it: &Cluster| it.core.state.floating_ips[&ip()].last_call.0;
    let before = calls(&cluster);

    begin_move(&mut cluster, SBG_1);
    cluster.run_until("the first call", |it| calls(it) == before + 1);
    let pause = cluster.run_until("the second call", |it| calls(it) == before + 2);
    assert!(pause >= PROVIDER_CALL, "{pause:?}");

    assert_eq!(finish_move(&mut cluster), Outcome::Unverified);
    let why = cluster.core.state.move_failure(&ip(), SBG_1).unwrap();
    assert!(why.contains("the destination refused the route"), "{why}");

    // No node can call the provider now, and the way back needs no call.
    assert_eq!(cluster.plan(&switchover(GRA_1)).refusal, None);
}

#[test]
fn a_failed_standby_is_a_warning_until_a_move_to_it_is_verified() {
    let mut cluster = routed();
    fail_and_return(&mut cluster, GRA_2);
    assert!(matches!(failed_standbys(&cluster)[..], [(GRA_2, _)]));
    assert_eq!(summary(&cluster).headline, Headline::Problems(1));
    assert_eq!(forecast(&cluster).0, SBG_1, "it would be the first choice");

    cluster.elect();
    cluster.run(10 * SECOND);
    assert_eq!(failed_standbys(&cluster).len(), 1, "the next leader knows");

    for node in [GRA_2, GRA_1] {
        begin_move(&mut cluster, node);
        assert_eq!(finish_move(&mut cluster), Outcome::Verified);
    }
    cluster.run(10 * SECOND);
    assert_eq!(summary(&cluster).headline, Headline::Ready);
}

#[test]
fn an_operator_clears_the_warning_and_the_route_is_untested_again() {
    let mut cluster = routed();
    let is_untested = |cluster: &Cluster| {
        let lines = &summary(cluster).untested[&ip()];
        lines
            .iter()
            .any(|line| line.contains("move of the address at sbg-1"))
    };
    assert!(is_untested(&cluster));
    fail_and_return(&mut cluster, SBG_1);
    assert!(!is_untested(&cluster));

    cluster
        .request(OperatorAction::Propose(Command::ResetBreaker))
        .unwrap();
    cluster.run(5 * SECOND);
    assert_eq!(summary(&cluster).headline, Headline::Ready);
    assert!(is_untested(&cluster));
}

#[test]
fn a_failed_standby_still_replaces_a_dead_owner() {
    let mut cluster = routed();
    fail_and_return(&mut cluster, SBG_1);
    cluster.emptied.extend([GRA_2, SBG_2]);
    cluster.silent.insert(GRA_1);
    let took = cluster.run_until("the failover", |it| it.owner_node() == Some(SBG_1));
    assert!(took < cluster.wait() + SECOND, "{took:?}");
}

#[test]
fn an_unverified_move_never_reports_that_there_was_no_outage() {
    let mut cluster = routed();
    cluster.provider.packets = PacketWay::Nowhere;
    begin_move(&mut cluster, SBG_1);
    assert_eq!(finish_move(&mut cluster), Outcome::Unverified);

    let state = &cluster.core.state;
    assert_eq!(state.outage_of(state.history.back().unwrap()), None);
}

#[test]
fn a_move_that_nobody_could_watch_is_no_failure() {
    let mut cluster = routed();
    cluster.outside = false;
    begin_move(&mut cluster, SBG_1);
    assert_eq!(finish_move(&mut cluster), Outcome::Unverified);
    assert_eq!(cluster.core.state.move_result(&ip(), SBG_1), None);
}

#[test]
fn the_forecast_uses_the_documented_time_and_then_the_first_move() {
    for provider_time in [20 * SECOND, 55 * SECOND] {
        let mut cluster = routed();
        let (_, documented) = forecast(&cluster);
        assert_eq!(documented.as_secs(), 63);

        cluster.provider.slow = true;
        begin_move(&mut cluster, SBG_1);
        cluster.run(provider_time);
        cluster.provider.busy = false;
        cluster.provider.to = Some(SBG_1);
        finish_move(&mut cluster);

        let (_, measured) = forecast(&cluster);
        let real = cluster.wait() + provider_time;
        assert!(measured.abs_diff(real) < 2 * SECOND, "{measured:?}");
    }
}

/// Adds the witness's probes of port 80 at the private addresses. It fails at these nodes.
fn probe_private_port(report: &mut NodeReport, blocked: &[NodeId]) {
    if report.node != WITNESS {
        return;
    }
    let observer = &mut report.floating_ips.entry(ip()).or_default().observer;
    for node in [GRA_1, GRA_2, SBG_1, SBG_2] {
        let quality = if blocked.contains(&node) {
            PathQuality::Unreached
        } else {
            PathQuality::Good
        };
        observer.private_ports.insert((node, 80), quality);
    }
}

#[test]
fn a_standby_that_blocks_a_port_at_its_private_address_is_not_ready() {
    let mut cluster = Cluster::new(|_| {});
    cluster.adjust_report = |report| probe_private_port(report, &[GRA_2]);
    cluster.run(3 * SECOND);

    let summary = summary(&cluster);
    let [(_, GRA_2, why)] = &summary.unable[..] else {
        panic!("{:?}", summary.unable)
    };
    assert!(why.contains("port 80"), "{why}");
    assert_ne!(summary.headline, Headline::Ready);
}

#[test]
fn a_port_that_is_closed_at_every_private_address_is_only_untested() {
    let mut cluster = Cluster::new(|spec| {
        spec.floating_ips[0].provider = ProviderKind::Netlink;
    });
    cluster.adjust_report = |report| probe_private_port(report, &[GRA_1, GRA_2, SBG_1, SBG_2]);
    cluster.run(3 * SECOND);

    let summary = summary(&cluster);
    assert_eq!(summary.headline, Headline::Ready);
    let untested = &summary.untested[&ip()];
    assert!(
        untested
            .iter()
            .any(|line| line.starts_with("port 80 at gra-2")),
        "{untested:?}"
    );
}

#[test]
fn a_new_owner_that_restarts_keeps_the_route_that_is_on_its_way() {
    for is_unprepared in [false, true] {
        let mut cluster = routed();
        cluster.provider.slow = true;
        begin_move(&mut cluster, SBG_1);
        cluster.run_until_within("the call", 20 * SECOND, |it| it.provider.busy);

        let crashed = cluster.owner().unwrap();
        cluster.silent.insert(SBG_1);
        cluster.release(&ip(), &crashed, ReleaseSource::Guardian);
        cluster.run(SECOND);

        // The leader records the new process from its first report.
        let mut first = cluster.report(SBG_1);
        first.incarnation.0 += 1;
        if is_unprepared {
            first.not_ready = Some("no upstream has been probed yet".to_owned());
            first.applied = Revision(1);
        }
        cluster.send(Input::Report(Box::new(first)));
        cluster.silent.remove(&SBG_1);
        cluster.run(2 * SECOND);

        let owner = cluster.owner().unwrap();
        assert!(owner.token > crashed.token);
        assert_eq!(owner.node, SBG_1, "unprepared: {is_unprepared}");
    }
}

#[test]
fn the_wait_for_an_earlier_task_is_no_measurement_of_the_provider() {
    let mut cluster = routed();
    cluster.provider.slow = true;
    begin_move(&mut cluster, SBG_1);
    cluster.run_until_within("the call", 20 * SECOND, |it| it.provider.busy);
    cluster.silent.insert(SBG_1);
    cluster.run(30 * SECOND);

    // This stands for a former move of whose end no failure is recorded.
    cluster.commit(Command::ResetBreaker);
    cluster.provider.slow = false;
    cluster.provider.busy = false;
    assert_eq!(finish_move(&mut cluster), Outcome::Verified);

    let owner = cluster.owner_node().unwrap();
    let result = cluster.core.state.move_result(&ip(), owner).unwrap();
    assert_eq!(result.took, None);
}

#[test]
fn an_owner_that_restarts_with_a_fault_of_its_own_loses_the_route() {
    let mut cluster = routed();
    let crashed = cluster.owner().unwrap();
    cluster.release(&ip(), &crashed, ReleaseSource::Guardian);
    cluster.adjust_report = |report| {
        if report.node == GRA_1 {
            let view = report.floating_ips.entry(ip()).or_default();
            view.unable = Some("another program has its port".to_owned());
        }
    };

    let mut first = cluster.report(GRA_1);
    first.incarnation.0 += 1;
    cluster.send(Input::Report(Box::new(first)));
    cluster.run(SECOND);
    assert_eq!(cluster.owner_node(), Some(GRA_2));
}
