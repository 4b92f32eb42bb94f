//! Service is judged for each route. The web route works throughout, beside `api` and `db`.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, ip, move_request};
use crate::services::{add_database, cluster, headline};
use std::time::Duration;
use twinsite_controller::report::{ProbeReply, RouteView};
use twinsite_controller::wording::ProblemText;
use twinsite_controller::{Cause, Headline, Notice, OperatorAction, Summary};
use twinsite_model::spec::RouteSpec;
use twinsite_model::{
    BootTime, ClusterSpec, Command, HardwareAddress, MoveKind, MoveTarget, Profile, RouteId,
    TrialOutcome,
};

const SECOND: Duration = Duration::from_secs(1);
const API_UPSTREAMS: [&str; 2] = ["gra-meet-1", "sbg-meet-1"];

fn api() -> RouteId {
    RouteId::Http("api".parse().unwrap())
}

fn three_routes() -> Cluster {
    let mut cluster = cluster(|spec| {
        spec.profile = Profile::Wan;
        add_database(spec);
        let route = RouteSpec {
            path: "/api/*".to_owned(),
            upstreams: API_UPSTREAMS.map(|name| name.parse().unwrap()).into(),
            ..RouteSpec::new("api".parse().unwrap())
        };
        spec.routes.insert(0, route);
    });
    cluster.time_step = Duration::from_millis(25);
    cluster.run(10 * SECOND);
    cluster
}

fn summary(cluster: &Cluster) -> Summary {
    let leader = &cluster.core.leader;
    leader
        .summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state)
        .unwrap()
}

fn first_problem(cluster: &Cluster) -> ProblemText {
    let summary = summary(cluster);
    summary.problem_text(&cluster.core.state, &summary.problems[0])
}

fn changed(cluster: &Cluster, change: impl FnOnce(&mut ClusterSpec)) -> ClusterSpec {
    let mut spec = ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
    change(&mut spec);
    spec
}

fn begin_trial(cluster: &mut Cluster, change: impl FnOnce(&mut ClusterSpec)) {
    let spec = changed(cluster, change).into();
    cluster.commit(Command::TrySpec {
        spec,
        duration: 30 * SECOND,
        needs_confirmation: false,
    });
}

fn trial_outcome(cluster: &mut Cluster) -> TrialOutcome {
    cluster.run_until("the trial's end", |it| {
        it.core.state.running_trial().is_none()
    });
    cluster.core.state.trial.as_ref().unwrap().outcome.unwrap()
}

fn had_critical_alarm(cluster: &Cluster) -> bool {
    cluster
        .notices
        .iter()
        .any(|it| matches!(it, Notice::AlarmRaised(alarm) if alarm.is_critical()))
}

#[test]
fn a_dead_route_is_named_and_recorded_and_moves_no_address() {
    let db = RouteId::Tcp("db".parse().unwrap());
    for (route, upstreams) in [(api(), API_UPSTREAMS), (db, ["db-gra", "db-sbg"])] {
        let mut cluster = three_routes();
        cluster.network.failed_probes.detection = 3 * SECOND;
        cluster.sick.extend(upstreams.map(String::from));
        cluster.run(20 * SECOND);
        cluster.elect();
        cluster.run(20 * SECOND);

        let summary = summary(&cluster);
        assert_eq!(
            summary.headline_text(&cluster.core.state),
            format!("DOWN: {route} is not served")
        );
        assert_eq!(summary.problems.len(), 1, "{summary:?}");
        assert!(had_critical_alarm(&cluster));

        cluster.sick.clear();
        cluster.run(5 * SECOND);
        let availability = cluster
            .core
            .state
            .outages
            .availability(&ip(), cluster.wall());
        assert!(
            availability.down.abs_diff(43 * SECOND) < SECOND,
            "{availability:?}"
        );
        assert_eq!(cluster.core.state.outages.entries[0].route, Some(route));
        assert_eq!(
            (cluster.moves_wanted(), headline(&cluster)),
            (1, Headline::Ready)
        );
    }
}

#[test]
fn the_removal_of_a_dead_route_ends_its_outage() {
    let mut cluster = three_routes();
    cluster.sick.extend(API_UPSTREAMS.map(String::from));
    cluster.run(10 * SECOND);

    let spec = changed(&cluster, |spec| drop(spec.routes.remove(0))).into();
    cluster.commit(Command::ApplySpec { spec });
    cluster.run(SECOND);
    assert!(cluster.core.state.outages.entries[0].ended.is_some());
}

#[test]
fn the_address_follows_a_primary_that_only_a_standby_reaches() {
    let mut cluster = three_routes();
    // A route that is dead everywhere must not hide the difference.
    cluster.sick.extend(API_UPSTREAMS.map(String::from));
    cluster.sick.insert("db-gra".to_owned());
    cluster
        .network
        .unreached_upstreams
        .extend([(GRA_1, "db-sbg"), (GRA_2, "db-sbg")]);

    cluster.run(15 * SECOND);
    assert_eq!(cluster.owner_node(), Some(SBG_1));
    assert_eq!(headline(&cluster), Headline::RoutesDown(vec![api()]));
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_move_gives_up_a_route_only_to_regain_more() {
    let mut cluster = three_routes();
    cluster
        .sick
        .extend(["db-sbg", "gra-meet-1"].map(String::from));
    cluster.network.are_sites_apart = true;
    cluster.run(120 * SECOND);
    assert_eq!(cluster.moves_wanted(), 1);

    cluster.fail_upstreams("gra");
    cluster.run(120 * SECOND);
    assert_eq!(
        (cluster.moves_wanted(), cluster.owner_node()),
        (2, Some(SBG_1))
    );
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_standby_without_one_route_replaces_an_owner_with_a_closed_port() {
    let mut cluster = three_routes();
    cluster.sick.insert("db-sbg".to_owned());
    cluster
        .network
        .unreached_upstreams
        .extend([GRA_2, SBG_1, SBG_2].map(|node| (node, "db-gra")));
    cluster.network.closed.insert((GRA_1, 80));

    cluster.run(120 * SECOND);
    assert_eq!(cluster.moves_wanted(), 2);
}

#[test]
fn failing_requests_are_an_outage_and_move_no_address() {
    let mut cluster = three_routes();
    let failing = RouteView::FailsClients {
        detection: 5 * SECOND,
        probes_fail: false,
    };
    cluster
        .network
        .routes
        .insert(GRA_1, [(api(), failing)].into());
    cluster.run(60 * SECOND);

    assert_eq!(headline(&cluster), Headline::RoutesDown(vec![api()]));
    assert!(
        cluster
            .core
            .state
            .outages
            .last_of_route(&ip(), &api())
            .is_some()
    );
    assert_eq!(cluster.moves_wanted(), 1);
}

#[test]
fn a_passing_probe_outranks_the_requests_that_failed_before_it() {
    let mut cluster = three_routes();
    let stale = RouteView::FailsClients {
        detection: SECOND,
        probes_fail: true,
    };
    cluster
        .network
        .routes
        .insert(GRA_1, [(api(), stale)].into());
    cluster.run(SECOND);
    assert_eq!(headline(&cluster), Headline::Ready);
}

#[test]
fn served_clients_outweigh_failing_probes() {
    for (reply, key) in [
        (ProbeReply::Rejection(400), "health.host"),
        (ProbeReply::Error, "health.path"),
    ] {
        let mut cluster = cluster(|_| {});
        let route = RouteId::Http(crate::cluster::spec().routes.pop().unwrap().name);
        cluster.network.failed_probes.reply = reply;
        cluster.fail_upstreams("gra");
        cluster.fail_upstreams("sbg");
        cluster.run(SECOND);
        let is_rejected = reply != ProbeReply::Error;
        assert_eq!(
            matches!(headline(&cluster), Headline::ProbesFail(_)),
            is_rejected
        );

        cluster
            .network
            .routes
            .insert(GRA_1, [(route, RouteView::ServesClients)].into());
        cluster.run(10 * SECOND);
        assert_eq!(headline(&cluster), Headline::Problems(1));
        assert!(first_problem(&cluster).remedy.contains(key));
        assert!(cluster.core.state.outages.entries.is_empty() && !had_critical_alarm(&cluster));

        let switchover = move_request(MoveKind::Switchover, MoveTarget::Node(SBG_1), &[]);
        cluster.request(OperatorAction::Move(switchover)).unwrap();

        cluster.network.failed_probes.reply = ProbeReply::Unreached;
        cluster.run(5 * SECOND);
        assert_eq!(headline(&cluster), Headline::NotServed(ip()));
    }
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_trial_that_points_a_route_at_a_dead_upstream_is_undone() {
    for reply in [ProbeReply::Unreached, ProbeReply::Rejection(400)] {
        let mut cluster = three_routes();
        cluster.network.failed_probes.reply = reply;
        cluster.sick.insert("gra-meet-3".to_owned());
        cluster.run(60 * SECOND);

        begin_trial(&mut cluster, |spec| {
            spec.routes[0].upstreams = vec!["gra-meet-3".parse().unwrap()];
        });
        assert_eq!(trial_outcome(&mut cluster), TrialOutcome::Undone);
    }
}

#[test]
fn a_dead_route_does_not_undo_the_change_of_another() {
    let mut cluster = three_routes();
    cluster.sick.extend(API_UPSTREAMS.map(String::from));
    cluster.run(10 * SECOND);

    begin_trial(&mut cluster, |spec| {
        spec.upstreams[2].address = "10.1.0.99:3443".to_owned();
    });
    assert_eq!(trial_outcome(&mut cluster), TrialOutcome::Kept);
}

#[test]
fn a_rolling_restart_during_a_trial_does_no_harm() {
    let mut cluster = three_routes();
    begin_trial(&mut cluster, |spec| spec.health.rise += 1);

    // The probes notice each return late, so the failures overlap.
    for upstream in API_UPSTREAMS.into_iter().cycle().take(4) {
        cluster.sick.insert(upstream.to_owned());
        cluster.run(SECOND);
        cluster.sick.retain(|name| name == upstream);
        cluster.run(5 * SECOND);
    }
    cluster.sick.clear();

    assert_eq!(trial_outcome(&mut cluster), TrialOutcome::Kept);
    assert!(cluster.core.state.outages.entries.is_empty() && !had_critical_alarm(&cluster));
    assert_eq!(cluster.moves_wanted(), 1);
}

#[test]
fn a_cause_keeps_its_remedy_and_a_passed_trial_is_not_mentioned() {
    for is_tried in [false, true] {
        let mut cluster = three_routes();
        let add_port = |spec: &mut ClusterSpec| spec.floating_ips[0].ports.push(81);
        if is_tried {
            begin_trial(&mut cluster, add_port);
            assert_eq!(trial_outcome(&mut cluster), TrialOutcome::Kept);
        } else {
            let spec = changed(&cluster, add_port).into();
            cluster.commit(Command::ApplySpec { spec });
        }

        cluster.foreign_host = Some(HardwareAddress([2; 6]));
        cluster.run(10 * SECOND);
        let problem = first_problem(&cluster);
        assert_eq!(problem.remedy, "Remove the address from that host.");
        assert_eq!(
            problem.consequences.concat().contains("rollback"),
            !is_tried
        );
    }
}

#[test]
fn an_address_conflict_is_not_the_cause_of_dead_upstreams() {
    let mut cluster = cluster(|_| {});
    cluster.foreign_host = Some(HardwareAddress([2; 6]));
    cluster.fail_upstreams("gra");
    cluster.fail_upstreams("sbg");
    cluster.run(10 * SECOND);

    let first = summary(&cluster).problems.remove(0);
    assert!(
        matches!(first.cause, Cause::Upstreams { .. }) && first.unserved == [ip()],
        "{first:?}"
    );
}

#[test]
fn a_new_leader_confirms_the_service_with_the_first_reports() {
    let mut cluster = three_routes();
    cluster.elect();
    assert!(matches!(headline(&cluster), Headline::NewLeader(_)));
    cluster.run(cluster.time_step);
    assert_eq!(headline(&cluster), Headline::Ready);
}

#[test]
fn an_impossible_failover_always_has_a_problem() {
    let mut cluster = three_routes();
    let spec = changed(&cluster, |spec| spec.policy.observe_only = true).into();
    cluster.commit(Command::ApplySpec { spec });
    cluster.run(SECOND);
    assert!(first_problem(&cluster).title.contains("observe_only"));
}

#[test]
fn a_withdrawn_node_is_not_called_missing() {
    let mut cluster = three_routes();
    cluster.request(crate::cluster::withdrawal(SBG_2)).unwrap();
    cluster.silent.insert(SBG_2);
    cluster.run(10 * SECOND);
    assert_eq!(
        first_problem(&cluster).title,
        "The certificate of sbg-2 is withdrawn"
    );
}
