//! Tests of the results of `explain`.

mod proofs;
mod voters;

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS};
use std::time::Duration;
use twinsite_controller::{Forecast, NoMoveReason, NodeReport, OperatorAction};
use twinsite_model::{Format, MoveKind, MoveTarget, OperationKind, Reason, Step};

#[test]
fn a_quiet_cluster_explains_itself() {
    let mut cluster = Cluster::new(|_| {});
    cluster.run(Duration::from_secs(1));
    let explanation = cluster.explain();
    assert!(explanation.by_leader);

    let owner = explanation.owner.unwrap();
    assert_eq!(
        (owner.node, owner.site.unwrap().as_str(), owner.heard),
        (GRA_1, "gra", true)
    );

    let (_, kind, reason) = owner.made_by.unwrap();
    assert_eq!((kind, reason), (OperationKind::Placement, Reason::NoOwner));
    assert!(owner.last_grant_age.unwrap() < Duration::from_millis(50));
    assert_eq!(
        (explanation.moving, explanation.quiet),
        (None, vec![NoMoveReason::OwnerWell])
    );
    assert_eq!(explanation.tolerated_failures, Some(2));

    let ranks: Vec<_> = explanation
        .candidates
        .iter()
        .map(|candidate| (candidate.node, candidate.rank))
        .collect();
    assert_eq!(
        ranks,
        [
            (GRA_1, Some(0)),
            (GRA_2, Some(1)),
            (SBG_1, Some(2)),
            (SBG_2, Some(3))
        ]
    );

    let Forecast::Possible {
        target,
        after_crash,
        after_silence,
    } = explanation.failover
    else {
        panic!("{:?}", explanation.failover)
    };

    assert_eq!(target, GRA_2);
    assert!(after_crash.about < after_silence.about && after_silence.about > cluster.wait());
    assert_eq!(
        (after_crash.moves, after_silence.moves),
        (0, 0),
        "no address has moved yet"
    );
}

#[test]
fn predictions_use_past_moves_once_there_are_enough() {
    let mut cluster = Cluster::new(|_| {});
    let there_and_back = [SBG_1, GRA_1, SBG_1];
    for (moves, to) in there_and_back.into_iter().enumerate() {
        let request = crate::cluster::move_request(MoveKind::Switchover, MoveTarget::Node(to), &[]);
        assert_eq!(
            cluster.plan(&request).predicted_outage.moves,
            0,
            "after {moves} moves"
        );
        cluster.request(OperatorAction::Move(request)).unwrap();
        cluster.run_until("the end", Cluster::is_settled);
        cluster.run(Duration::from_secs(1));
    }

    let request = crate::cluster::move_request(MoveKind::Switchover, MoveTarget::Node(GRA_1), &[]);
    let outage = cluster.plan(&request).predicted_outage;
    assert_eq!(outage.moves, 3);
    assert!(outage.about < Duration::from_millis(100), "{outage:?}");

    let Forecast::Possible {
        after_crash,
        after_silence,
        ..
    } = cluster.explain().failover
    else {
        panic!("impossible")
    };

    assert_eq!(after_crash.moves, 0, "no process has ended yet");
    assert_eq!(
        after_silence.moves, 3,
        "an address arrives in the same way however it left"
    );
    assert!(after_silence.about > cluster.wait(), "{after_silence:?}");
}

#[test]
fn a_silent_owner_is_explained_before_it_is_replaced() {
    let mut cluster = Cluster::new(|_| {});
    cluster.run(Duration::from_secs(1));
    cluster.silent.insert(GRA_1);
    cluster.run(Duration::from_millis(270));
    let [NoMoveReason::LeaseMayHold { remaining }] = cluster.explain().quiet[..] else {
        panic!("{:?}", cluster.explain().quiet)
    };
    assert!(remaining < Duration::from_millis(60), "{remaining:?}");
    assert!(!cluster.explain().owner.unwrap().heard);
}

#[test]
fn a_running_move_reports_its_awaited_condition() {
    let mut cluster = Cluster::new(|_| {});
    cluster.drains = false;
    let request = crate::cluster::move_request(MoveKind::Switchover, MoveTarget::Node(SBG_1), &[]);
    cluster.request(OperatorAction::Move(request)).unwrap();
    let explanation = cluster.explain();
    let moving = explanation.moving.unwrap();
    assert_eq!((moving.target, moving.step), (SBG_1, Some(Step::Drain)));
    assert_eq!(moving.waiting_for, "gra-1 to finish its running requests");
    assert_eq!(explanation.quiet, []);
}

#[test]
fn a_missing_standby_is_explained() {
    let mut cluster = Cluster::new(|_| {});
    cluster.silent.extend([GRA_2, SBG_1, SBG_2]);
    cluster.run(Duration::from_secs(1));
    let Forecast::Impossible { rules, why } = cluster.explain().failover else {
        panic!("possible")
    };

    assert_eq!(rules, []);
    assert_eq!(
        why[0],
        "without the owner, 1 of 5 voters would be left, which is no quorum"
    );
    assert_eq!(
        why[1..],
        [
            "gra-2 is not heard",
            "sbg-1 is not heard",
            "sbg-2 is not heard"
        ]
    );
}

#[test]
fn a_node_with_an_older_format_is_explained_as_unfit() {
    let mut cluster = Cluster::new(|_| {});
    cluster.core.state.format = Format::NEWEST;
    let incarnation = cluster.core.state.nodes[&GRA_2].incarnation;
    let report = NodeReport {
        format_max: Format::PREVIOUS,
        peers_heard: cluster.report(GRA_2).peers_heard,
        ..NodeReport::empty(GRA_2, incarnation, 1_000_000)
    };
    cluster.send(twinsite_controller::Input::Report(Box::new(report)));

    let explanation = cluster.explain();
    let unfit = explanation
        .candidates
        .iter()
        .find(|candidate| candidate.node == GRA_2)
        .unwrap()
        .unfit
        .clone();
    assert_eq!(
        unfit.unwrap(),
        format!(
            "gra-2 reads format {} at most, and the cluster uses {}: upgrade it",
            Format::PREVIOUS.0,
            Format::NEWEST.0
        )
    );
    assert!(
        explanation
            .candidates
            .iter()
            .all(|candidate| candidate.node != WITNESS)
    );
}

#[test]
fn an_instance_that_several_nodes_report_counts_once() {
    use twinsite_controller::{Alarm, AnnouncedView, Drift, Notice};

    let mut cluster = Cluster::new(|_| {});
    let upstream = crate::cluster::spec().upstreams[0].name.clone();
    let token = cluster.owner().unwrap().token;
    cluster.announced = vec![AnnouncedView {
        upstream,
        address: [192, 0, 2, 99].into(),
        token,
    }];

    let alarm = Alarm::Drift {
        ip: crate::cluster::ip(),
        what: Drift::AnnouncedDiffers { instances: 1 },
    };
    cluster.run_until("the alarm", |cluster| {
        cluster
            .notices
            .contains(&Notice::AlarmRaised(alarm.clone()))
    });
}
