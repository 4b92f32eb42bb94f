//! A second entrance closes while it serves worse than the first, but never when that would harm
//! its clients.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip, move_request};
use std::time::Duration;
use twinsite_controller::{
    FaultKind, Headline, NodeReport, OperatorAction, OperatorRefusal, ReleaseSource, Summary,
};
use twinsite_model::spec::{FloatingIpSpec, ProviderKind};
use twinsite_model::{
    BootTime, Command, FailoverStats, FloatingIpName, MoveKind, MoveRequest, MoveTarget, Verdict,
};

const SECOND: Duration = Duration::from_secs(1);

fn second() -> FloatingIpName {
    "second".parse().unwrap()
}

/// Returns a good cluster with `public` at gra, and a fixed entrance at sbg-1.
fn cluster_with(first: &str, address: &str) -> Cluster {
    let mut cluster = Cluster::new(|spec| {
        spec.floating_ips[0].address = first.parse().ok();
        let entrance = FloatingIpSpec {
            name: second(),
            joins: Some(ip()),
            address: address.parse().ok(),
            provider: ProviderKind::Fixed,
            node: "sbg-1".parse().ok(),
            sites: Vec::new(),
            ..spec.floating_ips[0].clone()
        };
        spec.floating_ips.push(entrance);
    });
    cluster.network.far_observer = Some(WITNESS);
    cluster.run_until("a good headline", |cluster| {
        summary(cluster).headline == Headline::Ready
    });
    cluster
}

fn cluster() -> Cluster {
    cluster_with("203.0.113.10", "2001:db8::2")
}

fn summary(cluster: &Cluster) -> Summary {
    cluster
        .core
        .leader
        .summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state)
        .unwrap()
}

fn is_closed(cluster: &Cluster) -> bool {
    cluster.core.state.closure(&second()).is_some()
}

fn cut(cluster: &mut Cluster) {
    cluster.cut_off.extend([GRA_1, GRA_2, SBG_1, SBG_2]);
}

#[track_caller]
fn assert_stays_open(cluster: &mut Cluster) {
    cluster.run(10 * SECOND);
    assert_eq!(cluster.core.state.floating_ips[&second()].closure, None);
}

#[test]
fn a_cut_closes_it_and_a_flapping_link_must_work_for_longer() {
    let mut cluster = cluster();
    let beyond = "sbg-meet-1".parse().unwrap();
    for back_off in [3, 6] {
        cut(&mut cluster);
        let took = cluster.run_until("the closure", |cluster| {
            let is_healthy = cluster.core.state.verdict(&beyond) == Verdict::Healthy;
            assert!(
                is_healthy || is_closed(cluster),
                "its rooms still have clients"
            );
            is_closed(cluster)
        });
        assert!((3 * SECOND..4 * SECOND).contains(&took), "{took:?}");

        cluster.run(SECOND / 2);
        assert_eq!(cluster.core.state.verdict(&beyond), Verdict::Unhealthy);
        assert!(matches!(
            summary(&cluster).headline,
            Headline::Problems(_) | Headline::NoFailover
        ));

        cluster.cut_off.clear();
        let took = cluster.run_until("the opening", |cluster| !is_closed(cluster));
        assert_eq!(took.as_secs(), back_off);
    }
    assert_eq!(cluster.owner_node(), Some(GRA_1));
}

#[test]
fn the_grade_of_its_node_closes_it_until_the_repair() {
    let mut cluster = cluster();
    cluster.adjust_report = |report| {
        if report.node == SBG_1 {
            let seen = report.floating_ips.entry(second()).or_default();
            seen.unable = Some("its certificate has expired".to_owned());
        }
    };
    cluster.run_until("the closure", is_closed);
    cluster.run(20 * SECOND);
    let closure = cluster.core.state.closure(&second()).unwrap();
    assert_eq!(
        (&*closure.why, closure.repeats),
        ("sbg-1: its certificate has expired", 0)
    );

    cluster.adjust_report = |_| {};
    cluster.run_until("the opening", |cluster| !is_closed(cluster));
}

#[test]
fn a_fault_closes_it_only_if_the_first_entrance_lacks_that_fault() {
    fn lose_files(report: &mut NodeReport) {
        report.faults.insert(FaultKind::Files, "no root".to_owned());
    }

    let mut cluster = cluster();
    cluster.adjust_report = lose_files;
    assert_stays_open(&mut cluster);

    cluster.adjust_report = |report| {
        if report.node == SBG_1 {
            lose_files(report);
        }
    };
    cluster.run_until("the closure", is_closed);
}

#[test]
fn lost_large_packets_close_it_only_on_the_way_to_the_active_site() {
    fn lose_packets(report: &mut NodeReport, to: &str) {
        if report.node == SBG_1 {
            let fault = format!("on the way to {to}, small packets pass");
            report.faults.insert(FaultKind::PeerLink, fault);
        }
    }

    let mut cluster = cluster();
    cluster.adjust_report = |report| lose_packets(report, "wit-1");
    assert_stays_open(&mut cluster);

    cluster.adjust_report = |report| lose_packets(report, "gra-1");
    cluster.run_until("the closure", is_closed);
}

#[test]
fn an_election_a_restart_of_the_witness_and_a_brief_cut_leave_it_open() {
    let mut cluster = cluster();
    cluster.elect();
    assert_stays_open(&mut cluster);

    cluster.silent.insert(WITNESS);
    assert_stays_open(&mut cluster);
    cluster.silent.clear();

    cut(&mut cluster);
    cluster.run(SECOND);
    cluster.cut_off.clear();
    assert_stays_open(&mut cluster);
}

#[test]
fn it_stays_open_during_a_pause() {
    let mut cluster = cluster();
    cluster
        .request(OperatorAction::Pause {
            duration: None,
            reason: String::new(),
        })
        .unwrap();
    cut(&mut cluster);
    assert_stays_open(&mut cluster);
}

#[test]
fn it_stays_open_while_nothing_confirms_the_first() {
    let mut cluster = cluster();
    cluster.outside = false;
    cut(&mut cluster);
    assert_stays_open(&mut cluster);
}

#[test]
fn it_stays_open_when_the_instances_of_the_active_site_are_dead() {
    let mut cluster = cluster();
    cluster.fail_upstreams("gra");
    assert_stays_open(&mut cluster);
}

#[test]
fn the_only_ipv4_address_never_closes() {
    let mut cluster = cluster_with("2001:db8::1", "198.51.100.2");
    cut(&mut cluster);
    assert_stays_open(&mut cluster);

    for ip in [ip(), second()] {
        let close = Command::CloseEntrance {
            ip,
            why: String::new(),
            is_manual: true,
            keeps_connections: false,
        };
        assert!(
            cluster
                .request(OperatorAction::Propose(close))
                .unwrap_err()
                .to_string()
                .contains("must stay open")
        );
    }
}

#[test]
fn a_manual_closure_lasts_until_the_first_is_lost() {
    let mut cluster = cluster();
    let close = Command::CloseEntrance {
        ip: second(),
        why: "maintenance".to_owned(),
        is_manual: true,
        keeps_connections: false,
    };
    cluster.request(OperatorAction::Propose(close)).unwrap();
    cluster.run(10 * SECOND);
    assert!(is_closed(&cluster));

    cluster.silent.extend([GRA_1, GRA_2]);
    let took = cluster.run_until("the opening", |cluster| !is_closed(cluster));
    assert!(took < cluster.wait() + SECOND / 2, "{took:?}");
}

#[test]
fn a_fixed_address_never_moves_and_its_loss_names_the_other_entrance() {
    let mut cluster = cluster();
    let request = MoveRequest {
        ip: second(),
        ..move_request(MoveKind::Failover, MoveTarget::Best, &[])
    };
    assert_eq!(
        cluster.request(OperatorAction::Move(request)),
        Err(OperatorRefusal::Fixed(second()))
    );

    cluster.silent.insert(SBG_1);
    cluster.run(10 * SECOND);
    assert_eq!(
        cluster.core.state.owner(&second()).map(|owner| owner.node),
        Some(SBG_1)
    );
    assert_eq!(
        summary(&cluster).headline_text(&cluster.core.state),
        "DOWN: second (2001:db8::2) is not served; only clients that reach public \
         (203.0.113.10) are"
    );
}

#[test]
fn a_node_that_gives_up_each_token_gets_only_a_few_and_changes_no_forecast() {
    let mut cluster = cluster();
    let moves = cluster.core.state.moves.0;
    let forecast = FailoverStats::of(&cluster.core.state);
    let lease = cluster.core.state.spec.as_ref().unwrap().timing().lease;
    for _ in 0..30 {
        if let Some(owner) = cluster.core.state.owner(&second()).cloned() {
            cluster.release(&second(), &owner, ReleaseSource::Holder);
        }
        cluster.run(lease / 30);
    }

    let made = cluster.core.state.moves.0 - moves;
    assert!((1..=12).contains(&made), "{made}");
    assert_eq!(FailoverStats::of(&cluster.core.state), forecast);
}

#[test]
fn the_silence_of_its_node_does_not_open_it() {
    let mut cluster = cluster();
    cut(&mut cluster);
    cluster.run_until("the closure", is_closed);

    cluster.silent.insert(SBG_1);
    cluster.run(10 * SECOND);

    assert!(is_closed(&cluster));
}

/// Repeats a fault of 2 s twice, with this pause. The long delay is 3 s.
fn closes_after_two_faults(fail: fn(&mut Cluster), pause: Duration) -> bool {
    let mut cluster = cluster();
    for _ in 0..2 {
        fail(&mut cluster);
        cluster.run(2 * SECOND);

        cluster.cut_off.clear();
        cluster.silent.clear();
        cluster.run(pause);
    }
    cluster.core.state.floating_ips[&second()].closure.is_some()
}

#[test]
fn brief_faults_close_it_only_in_quick_succession() {
    fn isolate(cluster: &mut Cluster) {
        cluster.silent.insert(SBG_1);
    }

    for fail in [cut, isolate] {
        assert!(closes_after_two_faults(fail, SECOND));
        assert!(!closes_after_two_faults(fail, 4 * SECOND));
    }
}

#[test]
fn it_is_open_after_one_long_silence() {
    let mut cluster = cluster();
    cluster.silent.insert(SBG_1);
    cluster.run(20 * SECOND);

    cluster.silent.clear();
    assert_stays_open(&mut cluster);
}

#[test]
fn a_lossy_link_to_the_active_site_closes_it() {
    let mut cluster = cluster();
    cluster.adjust_report = |report| {
        if report.node == SBG_1 {
            report
                .faults
                .insert(FaultKind::EntranceLink, "loss".to_owned());
        }
    };

    cluster.run_until("the closure", is_closed);
}

#[test]
fn another_node_does_not_wait_out_the_loss_of_the_former() {
    let mut cluster = cluster();
    cluster.adjust_report = |report| {
        let seen = report.floating_ips.entry(second()).or_default();
        seen.observer.quality = twinsite_controller::PathQuality::Lossy;
    };
    cluster.run_until("the closure", is_closed);

    cluster.adjust_report = |_| {};
    cluster.run(30 * SECOND);
    assert!(is_closed(&cluster), "no probe can show the repair");

    let mut spec = twinsite_model::ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
    spec.floating_ips[1].node = "sbg-2".parse().ok();
    cluster.commit(Command::ApplySpec { spec: spec.into() });
    cluster.run(30 * SECOND);
    assert!(!is_closed(&cluster));
}
