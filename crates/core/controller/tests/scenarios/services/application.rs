//! The site of an application with `policy.one_site`.

use super::{SECOND, cluster, headline};
use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, ip, move_request};
use std::time::Duration;
use twinsite_controller::report::ProbeReply;
use twinsite_controller::{Headline, Input, OperatorAction};
use twinsite_model::{ClusterSpec, Command, MoveKind, MoveTarget};

/// A time within which the cluster acts on a certain fault, but not on a doubtful one.
const SOON: Duration = Duration::from_millis(500);

fn one_site(edit: impl FnOnce(&mut ClusterSpec)) -> Cluster {
    let cluster = cluster(|spec| {
        spec.policy.one_site = true;
        edit(spec);
    });
    assert_eq!(site(&cluster), "gra");
    cluster
}

fn site(cluster: &Cluster) -> &str {
    let state = &cluster.core.state;
    state.application_site.as_ref().unwrap().as_str()
}

fn upstreams_at(cluster: &Cluster, site: &str) -> Vec<String> {
    let upstreams = cluster.core.state.spec.as_ref().unwrap().upstreams.iter();
    let at_site = upstreams.filter(|it| it.site.as_str() == site);
    at_site.map(|it| it.name.to_string()).collect()
}

fn drain(cluster: &mut Cluster, site: &str) {
    for upstream in upstreams_at(cluster, site) {
        cluster.commit(Command::SetDrain {
            upstream: upstream.parse().unwrap(),
            draining: true,
            deadline: None,
        });
    }
}

fn switch_over_to_sbg(cluster: &mut Cluster) {
    let request = move_request(MoveKind::Switchover, MoveTarget::Node(SBG_1), &[]);
    cluster.request(OperatorAction::Move(request)).unwrap();
    cluster.run_until("the move", |it| {
        it.owner_node() == Some(SBG_1) && it.is_settled()
    });
}

#[test]
fn the_cluster_adopts_the_site_that_the_owner_chose_without_a_quorum() {
    let mut cluster = one_site(|_| {});
    for (node, expected) in [(SBG_1, "gra"), (GRA_1, "sbg")] {
        let mut report = cluster.report(node);
        report.application_site = "sbg".parse().ok();
        cluster.send(Input::Report(Box::new(report)));
        cluster.run(SOON);
        assert_eq!(site(&cluster), expected);
    }
}

#[test]
fn a_dead_application_moves_at_once_and_does_not_return() {
    let mut cluster = one_site(|_| {});
    cluster.fail_upstreams("gra");
    let waited = cluster.run_until("the other site", |it| site(it) == "sbg");
    assert!(waited < SOON, "{waited:?}");

    cluster.sick.clear();
    cluster.elect();
    cluster.run(20 * SECOND);
    assert_eq!(site(&cluster), "sbg");
}

#[test]
fn one_working_upstream_keeps_the_site() {
    let mut cluster = one_site(|_| {});
    let mut upstreams = upstreams_at(&cluster, "gra");
    upstreams.pop();
    assert!(!upstreams.is_empty());

    cluster.sick.extend(upstreams);
    cluster.run(20 * SECOND);
    assert_eq!(site(&cluster), "gra");
}

#[test]
fn a_switchover_and_a_short_cut_leave_the_application() {
    let mut cluster = one_site(|_| {});
    switch_over_to_sbg(&mut cluster);

    cluster.cut_off.extend([SBG_1, SBG_2]);
    cluster.run(SOON);
    cluster.cut_off.clear();
    cluster.run(20 * SECOND);
    assert_eq!(site(&cluster), "gra");

    cluster.cut_off.extend([GRA_1, GRA_2, SBG_1, SBG_2]);
    cluster.run_until("the truth", |it| headline(it) == Headline::NotServed(ip()));
    cluster.run_until("the owner's site", |it| site(it) == "sbg");

    cluster.run(20 * SECOND);
    assert_eq!((site(&cluster), cluster.owner_node()), ("sbg", Some(SBG_1)));
}

#[test]
fn a_standby_that_cannot_reach_the_application_is_unfit_and_moves_nothing() {
    let mut cluster = one_site(|_| {});
    cluster.cut_off.extend([SBG_1, SBG_2]);
    cluster.run(20 * SECOND);
    assert_eq!(site(&cluster), "gra");

    assert_ne!(headline(&cluster), Headline::Ready);
    let request = move_request(MoveKind::Switchover, MoveTarget::Node(SBG_1), &[]);
    assert!(cluster.plan(&request).refusal.is_some());
}

#[test]
fn a_fault_that_reaches_both_sites_in_turn_moves_nothing() {
    let mut cluster = one_site(|_| {});
    cluster.adjust_report = |report| {
        for vote in report.upstreams.iter_mut().flatten() {
            vote.failed.reply = ProbeReply::Error;
        }
    };

    cluster.fail_upstreams("gra");
    cluster.run(SOON);
    cluster.fail_upstreams("sbg");
    cluster.run(20 * SECOND);

    for upstream in upstreams_at(&cluster, "sbg") {
        cluster.sick.remove(&upstream);
    }
    cluster.run(SOON);
    cluster.sick.clear();
    cluster.run(20 * SECOND);
    assert_eq!(site(&cluster), "gra");
}

#[test]
fn a_drain_moves_the_application_only_to_a_working_site() {
    let mut cluster = one_site(|_| {});
    cluster.fail_upstreams("sbg");
    cluster.run(SECOND);
    drain(&mut cluster, "gra");
    cluster.run(20 * SECOND);
    assert_eq!(site(&cluster), "gra");

    cluster.sick.clear();
    let waited = cluster.run_until("the other site", |it| site(it) == "sbg");
    assert!(waited < SOON, "{waited:?}");
}

#[test]
fn an_application_that_may_not_move_reads_as_down() {
    let mut cluster = one_site(|_| {});
    let mut spec = ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
    spec.policy.observe_only = true;
    cluster.commit(Command::ApplySpec { spec: spec.into() });

    cluster.fail_upstreams("gra");
    cluster.run(20 * SECOND);
    assert_eq!(site(&cluster), "gra");
    assert_eq!(headline(&cluster), Headline::NotServed(ip()));

    drain(&mut cluster, "gra");
    cluster.run_until("the other site", |it| site(it) == "sbg");
}
