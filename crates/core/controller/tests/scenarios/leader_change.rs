//! A new leader takes over the journal and the leases that its predecessors granted.

mod requests;
mod transfers;
mod unsound;

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip, move_request};
use std::time::Duration;
use twinsite_controller::{
    AnnouncedView, ControllerEffect, Headline, OperatorAction, OutsideView, ReleaseSource,
    election_order,
};
use twinsite_model::spec::{HumanDuration, NodeKind, NodeSpec};
use twinsite_model::{BootTime, ClusterSpec, Command, MoveKind, MoveTarget, NodeId, Outcome, Step};

fn with_lease(cluster: &Cluster, milliseconds: u64) -> Command {
    let mut spec = ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
    spec.timing.lease = Some(HumanDuration(Duration::from_millis(milliseconds)));
    Command::ApplySpec { spec: spec.into() }
}

#[test]
fn a_new_leader_does_not_take_one_blind_observer_for_an_outage() {
    let mut cluster = Cluster::new(|_| {});
    cluster.adjust_report = |report| {
        if report.node == GRA_2 {
            report.floating_ips.entry(ip()).or_default().outside = Some(OutsideView::Silent {
                port: Some(80),
                detail: "no carrier".to_owned(),
            });
        }
    };
    let later = cluster.now + Duration::from_millis(150);
    cluster.reports_from = [GRA_1, SBG_1, SBG_2, WITNESS]
        .map(|node| (node, later))
        .into();
    cluster.elect();
    cluster.run(Duration::from_millis(50));

    let leader = &cluster.core.leader;
    let summary = leader.summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state);
    let headline = summary.unwrap().headline;
    assert!(matches!(headline, Headline::NewLeader(_)), "{headline:?}");
}

#[test]
fn a_new_leader_resumes_the_journal_at_the_recorded_step() {
    let mut cluster = Cluster::new(|_| {});
    cluster.outside = false;
    cluster
        .request(OperatorAction::Move(move_request(
            MoveKind::Switchover,
            MoveTarget::Node(SBG_1),
            &[],
        )))
        .unwrap();
    cluster.run_until("the proof", |cluster| cluster.step() == Some(Step::Verify));

    let before = cluster.running().unwrap().clone();
    let proposed = cluster.proposed.len();
    cluster.elect();
    cluster.run(Duration::from_secs(1));
    assert_eq!(
        cluster.running(),
        Some(&before),
        "no step is repeated or abandoned"
    );

    cluster.outside = true;
    cluster.run_until("the end", Cluster::is_settled);
    let done = cluster.core.state.operation(before.id).unwrap();
    assert_eq!(done.ended.unwrap().1, Outcome::Verified);
    assert_eq!(done.steps[..6], before.steps[..6]);

    let again = |command: &&Command| {
        matches!(
            command,
            Command::BeginOperation { .. } | Command::Assign { .. }
        )
    };
    assert_eq!(cluster.proposed[proposed..].iter().filter(again).count(), 0);
}

#[test]
fn a_new_leader_does_not_take_missing_reports_for_a_correct_announcement() {
    let mut cluster = Cluster::new(|_| {});
    let upstream = crate::cluster::spec().upstreams[0].name.clone();
    let token = cluster.owner().unwrap().token;
    cluster.announced = vec![AnnouncedView {
        upstream,
        address: [192, 0, 2, 99].into(),
        token,
    }];

    cluster
        .request(OperatorAction::Move(move_request(
            MoveKind::Switchover,
            MoveTarget::Node(SBG_1),
            &[],
        )))
        .unwrap();
    cluster.run_until("the step", |cluster| cluster.step() == Some(Step::Announce));
    cluster.elect();
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.step(), Some(Step::Announce));

    cluster.announced.clear();
    let took = cluster.run_until("the end", Cluster::is_settled);
    assert!(took < Duration::from_millis(500), "{took:?}");
}

#[test]
fn a_new_leader_restarts_the_wait_of_a_running_fence() {
    let mut cluster = Cluster::new(|_| {});
    cluster.run(Duration::from_secs(1));
    cluster.silent.insert(GRA_1);
    cluster
        .request(OperatorAction::Move(move_request(
            MoveKind::Failover,
            MoveTarget::Node(GRA_2),
            &[],
        )))
        .unwrap();
    cluster.run(Duration::from_millis(200));
    assert_eq!(cluster.step(), Some(Step::Fence));

    cluster.elect();
    let wait = cluster.wait();
    let took = cluster.run_until("the new owner", |cluster| {
        cluster.owner_node() == Some(GRA_2)
    });
    assert!(
        took >= wait && took < wait + Duration::from_millis(60),
        "{took:?}, W = {wait:?}"
    );
}

/// A new leader waits for all reports, except that of an owner known to have exited.
#[test]
fn a_new_leader_does_not_wait_for_an_exited_owner() {
    let mut cluster = Cluster::new(|_| {});
    cluster.run(Duration::from_secs(1));
    cluster.elect();
    cluster.run(Duration::from_millis(150));
    let owner = cluster.owner().unwrap();
    cluster.silent.insert(GRA_1);
    cluster.release(&ip(), &owner, ReleaseSource::Guardian);
    assert_eq!(cluster.owner_node(), Some(GRA_2), "no time needs to pass");
}

#[test]
fn a_new_leader_waits_out_an_earlier_longer_lease() {
    let mut cluster = Cluster::new(|_| {});
    let longer = with_lease(&cluster, 2_000);
    cluster.commit(longer);
    cluster.run(Duration::from_millis(100));

    let wait = cluster.wait();
    let shorter = with_lease(&cluster, 320);
    cluster.commit(shorter);
    cluster.elect();
    cluster.silent.insert(GRA_1);

    let took = cluster.run_until("another owner", |cluster| {
        cluster.owner_node() != Some(GRA_1)
    });
    assert!(took >= wait, "{took:?}, and the longest W was {wait:?}");
}

#[test]
fn a_lagging_leader_waits_out_an_unapplied_longer_lease() {
    let mut cluster = Cluster::new(|_| {});
    let short = cluster.wait();

    // The fence is running when the leader changes, so the new leader would only have to wait.
    cluster.silent.insert(GRA_1);
    cluster
        .request(OperatorAction::Move(move_request(
            MoveKind::Failover,
            MoveTarget::Node(GRA_2),
            &[],
        )))
        .unwrap();

    let behind = cluster.core.state.clone();
    let longer = with_lease(&cluster, 2_000);
    cluster.commit(longer);
    let elected = cluster.now;
    cluster.elect_behind(behind);
    cluster.run(3 * short);

    let wanted = cluster.catch_up();
    let fence = |effect: &&ControllerEffect| matches!(effect, ControllerEffect::Propose { proposal, .. } if is_fence(&proposal.command));
    assert_eq!(
        wanted.iter().find(fence),
        None,
        "a leader that has not caught up cannot know how long to wait"
    );

    cluster.run_until("the new owner", |cluster| {
        cluster.owner_node() == Some(GRA_2)
    });
    let took = cluster.since(elected);
    assert!(took >= cluster.wait(), "{took:?}, W = {:?}", cluster.wait());
}

fn is_fence(command: &Command) -> bool {
    matches!(command, Command::CompleteFence { .. })
}

#[test]
fn nodes_away_from_the_owner_stand_first_and_the_witness_last() {
    let cluster = Cluster::new(|spec| spec.floating_ips[0].sites.reverse());
    let state = &cluster.core.state;
    let spec = state.spec.as_ref().unwrap();
    let owner_site = state.owner_site(&ip()).unwrap();
    let order = election_order(state);
    assert_eq!(
        order.len(),
        spec.nodes.iter().filter(|node| node.kind.votes()).count()
    );

    let named = |id: &NodeId| spec.nodes.iter().find(|node| node.id == *id).unwrap();
    let rank = |node: &NodeSpec| match node.kind {
        NodeKind::Witness => 2,
        _ if node.site == *owner_site => 1,
        _ => 0,
    };
    let ranks: Vec<_> = order.iter().map(|id| rank(named(id))).collect();
    assert!(ranks.is_sorted(), "{ranks:?}");
    assert_eq!((ranks.first(), ranks.last()), (Some(&0), Some(&2)));
}
