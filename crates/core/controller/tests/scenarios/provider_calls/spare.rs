//! A spare address rehearses the failover, and has no other effect.

use crate::cluster::{Cluster, GRA_1, GRA_2, PacketWay, SBG_1, SBG_2, ip, move_request};
use std::time::Duration;
use twinsite_controller::{
    Alarm, Forecast, Headline, NodeReport, Notice, OperatorAction, OperatorRefusal,
};
use twinsite_model::spec::{FloatingIpSpec, HumanDuration, ProviderKind};
use twinsite_model::{
    BootTime, ClusterSpec, Command, FailoverStats, FloatingIpName, MoveKind, MoveRequest,
    MoveTarget, NodeId, Profile, Reason, WallTime,
};

const SECOND: Duration = Duration::from_secs(1);
/// Time in which each of the four candidates can fail a rehearsal.
const ROUND: Duration = Duration::from_secs(150);

fn spare() -> FloatingIpName {
    "spare".parse().unwrap()
}

/// Returns a cluster whose spare has visited all candidates, and rests.
fn rehearsed() -> Cluster {
    let mut cluster = Cluster::new(|spec| {
        spec.profile = Profile::Wan;
        spec.timing.provider_call = Some(HumanDuration(SECOND));
        spec.floating_ips[0].provider = ProviderKind::Ovh;
        spec.floating_ips[0].interface = None;
        spec.floating_ips.push(FloatingIpSpec {
            name: spare(),
            address: "198.51.100.11".parse().ok(),
            spare_of: Some(ip()),
            ..spec.floating_ips[0].clone()
        });
    });
    cluster.time_step = Duration::from_millis(250);
    cluster.now = Duration::from_secs(cluster.now.as_secs() + 1);
    cluster.run(25 * SECOND);
    assert_eq!(spare_node(&cluster), Some(GRA_2));
    cluster
}

fn spare_node(cluster: &Cluster) -> Option<NodeId> {
    cluster.core.state.owner(&spare()).map(|owner| owner.node)
}

/// Returns the targets of the spare's moves since the last call.
fn take_visits(cluster: &mut Cluster) -> Vec<NodeId> {
    let proposed = std::mem::take(&mut cluster.proposed).into_iter();
    let visits = proposed.filter_map(|command| match command {
        Command::BeginOperation { target, reason, .. } => {
            (reason == Reason::Rehearsal).then_some(target)
        }
        _ => None,
    });
    visits.collect()
}

fn warnings(cluster: &Cluster) -> Vec<(NodeId, String)> {
    let alarms = cluster.core.leader.alarms().into_iter();
    let warnings = alarms.map(|alarm| match alarm {
        Alarm::MoveFailed { node, why, .. } => (node, why),
        other => panic!("a spare has raised {other:?}"),
    });
    warnings.collect()
}

fn headline(cluster: &Cluster) -> Headline {
    let leader = &cluster.core.leader;
    let summary = leader.summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state);
    summary.unwrap().headline
}

fn rehearse(cluster: &mut Cluster) {
    cluster.request(OperatorAction::Rehearse(ip())).unwrap();
}

fn report_silence(report: &mut NodeReport, time: Duration) {
    let seen = report.floating_ips.get_mut(&spare()).unwrap();
    seen.observer.silent_for = Some(time);
}

/// Makes all results of the spare older.
fn age_results(cluster: &mut Cluster, time: Duration) {
    for result in cluster.core.state.floating_ips[&spare()]
        .move_results
        .values_mut()
    {
        result.at = result.at.minus(time);
    }
}

#[test]
fn every_candidate_is_timed_at_the_start_and_nothing_else_changes() {
    let mut cluster = rehearsed();
    for node in [GRA_1, GRA_2, SBG_1, SBG_2] {
        let result = cluster.core.state.move_result(&spare(), node).unwrap();
        assert!(
            result.took.is_some() && result.passed_at.is_some(),
            "{node}"
        );
    }
    assert_eq!(headline(&cluster), Headline::Ready);

    take_visits(&mut cluster);
    let before = cluster.core.state.clone();
    let notices = cluster.notices.len();
    rehearse(&mut cluster);
    cluster.run(20 * SECOND);

    assert_eq!(take_visits(&mut cluster), [GRA_1, SBG_1, SBG_2, GRA_2]);
    let after = &cluster.core.state;
    assert_eq!(after.session_token(), before.session_token());
    assert_eq!(after.floating_ips[&ip()], before.floating_ips[&ip()]);
    assert_eq!(after.outages, before.outages);
    assert!(after.automatic_failovers.is_empty());
    let is_about_leader = |notice: &Notice| matches!(notice, Notice::LeadershipMoves { .. });
    assert!(cluster.notices[notices..].iter().all(is_about_leader));
}

#[test]
fn a_round_is_repeated_after_a_week_and_after_new_credentials() {
    let mut cluster = rehearsed();
    take_visits(&mut cluster);
    age_results(&mut cluster, Duration::from_hours(6 * 24));
    cluster.run(20 * SECOND);
    assert_eq!(take_visits(&mut cluster), []);

    age_results(&mut cluster, Duration::from_hours(24));
    cluster.run(20 * SECOND);
    assert_eq!(take_visits(&mut cluster).len(), 4);

    cluster.provider.credentials_at = Some(cluster.wall());
    cluster.run(20 * SECOND);
    assert_eq!(take_visits(&mut cluster).len(), 4);

    cluster.provider.credentials_at = Some(WallTime(u64::MAX));
    cluster.run(20 * SECOND);
    assert_eq!(take_visits(&mut cluster), [], "a time in the future");
}

#[test]
fn a_round_is_repeated_after_a_change_of_a_host() {
    let mut cluster = rehearsed();
    take_visits(&mut cluster);
    let spec = cluster.core.state.spec.clone().unwrap();
    let mut node = spec.node(SBG_2).unwrap().clone();
    node.api.set_port(7_777);

    cluster.commit(Command::PutNode { node });
    cluster.run(20 * SECOND);
    assert_eq!(take_visits(&mut cluster).len(), 4);
}

#[test]
fn a_failing_provider_is_a_warning_with_its_cause_and_is_retried_hourly() {
    let mut cluster = rehearsed();
    cluster.spare_provider.fails_tasks = true;
    rehearse(&mut cluster);
    cluster.run(ROUND);

    let warnings_before = warnings(&cluster);
    let (_, why) = warnings_before.iter().find(|it| it.0 == SBG_1).unwrap();
    assert!(why.contains("the destination refused the route"), "{why}");
    assert_eq!(headline(&cluster), Headline::NoFailover);

    cluster.proposed.clear();
    cluster.run(30 * SECOND);
    let is_call = |command: &Command| matches!(command, Command::SendProviderCall { .. });
    assert!(!cluster.proposed.iter().any(is_call), "the provider rests");

    cluster.spare_provider.fails_tasks = false;
    age_results(&mut cluster, Duration::from_hours(1));
    cluster.run(40 * SECOND);
    assert_eq!(warnings(&cluster), []);
}

#[test]
fn a_fault_at_the_resting_spare_ranks_its_node_lower() {
    let mut cluster = rehearsed();
    cluster.spare_provider.packets = PacketWay::Nowhere;
    cluster.adjust_report = |report| report_silence(report, 5 * SECOND);
    cluster.run(5 * SECOND);
    let failure = cluster.core.state.move_failure(&spare(), GRA_2);
    assert_eq!(failure, None, "a short silence");

    cluster.adjust_report = |report| report_silence(report, 10 * SECOND);
    cluster.run_until_within("the next standby", 30 * SECOND, |it| {
        spare_node(it) == Some(SBG_1)
    });
    cluster.spare_provider.packets = PacketWay::ToOwner;
    cluster.adjust_report = |_| ();
    cluster.run(10 * SECOND);

    let [(GRA_2, why)] = &warnings(&cluster)[..] else {
        panic!("{:?}", warnings(&cluster));
    };
    assert!(why.contains("get no response"), "{why}");

    cluster
        .request(OperatorAction::Propose(Command::ResetBreaker))
        .unwrap();
    let explanation = cluster.explain();
    let last = explanation.candidates.last().unwrap();
    assert_eq!(last.node, GRA_2);
    assert!(last.grade_cause.as_ref().unwrap().contains("rehearsal"));
    let forecast = explanation.failover;
    assert!(matches!(forecast, Forecast::Possible { target: SBG_1, .. }));
}

#[test]
fn failed_rehearsals_do_not_keep_a_dead_owner() {
    let mut cluster = rehearsed();
    cluster.spare_provider.packets = PacketWay::Nowhere;
    rehearse(&mut cluster);
    cluster.run(ROUND);
    assert_eq!(warnings(&cluster).len(), 4);

    cluster.silent.insert(GRA_1);
    let took = cluster.run_until("the failover", |it| it.owner_node() == Some(GRA_2));
    assert!(took <= cluster.wait() + SECOND, "{took:?}");
}

#[test]
fn a_fault_of_the_observers_fails_no_rehearsal() {
    let mut cluster = rehearsed();
    rehearse(&mut cluster);
    cluster.provider.packets = PacketWay::Nowhere;
    cluster.spare_provider.packets = PacketWay::Nowhere;
    cluster.run(40 * SECOND);

    let results = &cluster.core.state.floating_ips[&spare()].move_results;
    assert!(
        results.values().all(|it| it.failure.is_none()),
        "{results:?}"
    );
}

#[test]
fn the_spare_follows_the_standby_and_its_loss_is_no_outage() {
    let mut cluster = rehearsed();
    cluster.silent.insert(GRA_2);
    cluster.run(30 * SECOND);

    assert_eq!(spare_node(&cluster), Some(SBG_1));
    assert_eq!(cluster.owner_node(), Some(GRA_1));
    assert!(
        cluster
            .core
            .state
            .outages
            .entries
            .iter()
            .all(|it| it.ip == ip())
    );
    assert!(cluster.core.state.automatic_failovers.is_empty());
    assert!(!cluster.core.leader.alarms().iter().any(Alarm::is_critical));
}

#[test]
fn only_the_cluster_moves_a_spare_and_not_during_a_pause() {
    let mut cluster = rehearsed();
    let request = MoveRequest {
        ip: spare(),
        ..move_request(MoveKind::Switchover, MoveTarget::Best, &[])
    };
    let answer = cluster.request(OperatorAction::Move(request));
    assert_eq!(answer, Err(OperatorRefusal::Spare(spare())));

    let pause = OperatorAction::Pause {
        duration: None,
        reason: String::new(),
    };
    cluster.request(pause).unwrap();
    let answer = cluster.request(OperatorAction::Rehearse(spare()));
    assert!(matches!(answer, Err(OperatorRefusal::CannotRehearse(_))));
}

#[test]
fn the_forecast_uses_the_time_of_the_rehearsals() {
    let mut cluster = rehearsed();
    let took = 20 * SECOND;
    let results = &mut cluster.core.state.floating_ips[&spare()].move_results;
    results.get_mut(&GRA_2).unwrap().took = Some(took);
    // Only the move to the node that would take over counts.
    results.get_mut(&SBG_1).unwrap().took = Some(9 * took);

    let Forecast::Possible { after_silence, .. } = cluster.explain().failover else {
        panic!("no failover");
    };
    assert_eq!(
        after_silence.about.as_secs(),
        (cluster.wait() + took).as_secs()
    );
}

#[test]
fn rehearsals_displace_no_real_move_from_the_history() {
    let mut cluster = rehearsed();
    for _ in 0..3 {
        rehearse(&mut cluster);
        cluster.run(15 * SECOND);
    }
    let history = cluster.core.state.history.iter();
    let kept = history.filter(|made| made.ip == spare()).count();
    assert_eq!(kept, twinsite_model::state::HISTORY_PER_ADDRESS);
}

#[test]
fn another_address_is_rehearsed_at_once_and_a_removed_spare_leaves_no_statistics() {
    let mut cluster = rehearsed();
    let mut spec = ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
    spec.floating_ips[1].address = "198.51.100.12".parse().ok();
    take_visits(&mut cluster);
    cluster.commit(Command::ApplySpec {
        spec: spec.clone().into(),
    });
    cluster.run(8 * SECOND);
    assert_ne!(take_visits(&mut cluster), []);

    cluster.run(15 * SECOND);
    spec.floating_ips.with_spares_mut().truncate(1);
    cluster.commit(Command::ApplySpec { spec: spec.into() });
    cluster.run(5 * SECOND);
    assert_eq!(FailoverStats::of(&cluster.core.state).rows().count(), 0);
}

#[test]
fn a_node_that_cannot_hold_the_spare_is_a_warning_only_while_that_lasts() {
    let mut cluster = rehearsed();
    cluster.adjust_report = |report| {
        if report.node == SBG_2 {
            let seen = report.floating_ips.get_mut(&spare()).unwrap();
            seen.unable = Some("its port is taken".to_owned());
        }
    };
    cluster.run(10 * SECOND);
    let why = "sbg-2 cannot hold spare: its port is taken".to_owned();
    assert_eq!(warnings(&cluster), [(SBG_2, why)]);

    cluster.adjust_report = |_| ();
    cluster.run(5 * SECOND);
    assert_eq!(warnings(&cluster), []);
}

#[test]
fn no_rehearsal_passes_while_the_provider_refuses_every_move() {
    let mut cluster = rehearsed();
    let passed_at = |cluster: &Cluster| {
        let result = cluster.core.state.move_result(&spare(), GRA_2);
        result.unwrap().passed_at
    };
    let before = passed_at(&cluster);

    cluster.spare_provider.refuses = true;
    rehearse(&mut cluster);
    cluster.run(ROUND);
    assert_eq!(passed_at(&cluster), before, "the route has never left");
    assert_eq!(headline(&cluster), Headline::NoFailover);

    cluster.spare_provider.refuses = false;
    rehearse(&mut cluster);
    cluster.run(ROUND);
    assert!(passed_at(&cluster) > before);
    assert_eq!(headline(&cluster), Headline::Ready);
}

#[test]
fn a_right_that_only_a_rehearsal_has_found_revoked_is_a_problem() {
    let mut cluster = rehearsed();
    cluster.adjust_report = |report| {
        if let Some(seen) = report.floating_ips.get_mut(&spare()) {
            let why = "the provider refused".to_owned();
            seen.provider = Some(twinsite_controller::ProviderView::Unable { why });
        }
    };
    cluster.run(10 * SECOND);
    assert_ne!(headline(&cluster), Headline::Ready);

    cluster.adjust_report = |_| ();
    cluster.run(5 * SECOND);
    assert_eq!(headline(&cluster), Headline::Ready);
}
