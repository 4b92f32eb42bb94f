//! Steps of the leader's wall clock, and corrections of the cluster's time.

use crate::cluster::{Cluster, WITNESS};
use std::time::Duration;
use twinsite_controller::{
    Controller, ControllerEffect, FaultKind, Input, OperatorAction, ProposalFailure,
};
use twinsite_model::{BootTime, Command};

const SECOND: Duration = Duration::from_secs(1);
const YEAR: u64 = 365 * 24 * 3_600_000;
const PAUSE: Duration = Duration::from_secs(40);

/// Pauses the cluster, and returns the true time of the request.
fn pause(cluster: &mut Cluster) -> Duration {
    cluster
        .request(OperatorAction::Pause {
            duration: Some(PAUSE),
            reason: "update".to_owned(),
        })
        .unwrap();
    cluster.now
}

#[track_caller]
fn assert_pause_keeps_its_length(cluster: &mut Cluster, began: Duration) {
    cluster.run((began + PAUSE).saturating_sub(cluster.now + SECOND));
    assert!(cluster.core.state.pause.is_some(), "the pause ended early");
    cluster.run(2 * SECOND);
    assert_eq!(cluster.core.state.pause, None);
}

#[track_caller]
fn assert_time_is_the_wall_clock(cluster: &mut Cluster) {
    cluster
        .request(OperatorAction::Propose(Command::ResetBreaker))
        .unwrap();
    assert_eq!(cluster.core.state.wall, cluster.wall());
}

#[test]
fn a_short_step_leaves_no_trace() {
    let mut cluster = Cluster::new(|_| {});
    let began = pause(&mut cluster);
    cluster.wall_ahead = YEAR;
    cluster
        .request(OperatorAction::Propose(Command::ResetBreaker))
        .unwrap();
    cluster.run(6 * SECOND);
    cluster.wall_ahead = 0;
    assert_time_is_the_wall_clock(&mut cluster);
    assert_pause_keeps_its_length(&mut cluster, began);
    assert_eq!(cluster.core.state.clock_corrections, 0);
}

#[test]
fn lasting_steps_are_followed_and_the_pause_keeps_its_length() {
    let mut cluster = Cluster::new(|_| {});
    let began = pause(&mut cluster);
    for ahead in [YEAR, 0] {
        cluster.wall_ahead = ahead;
        cluster.run(12 * SECOND);
        assert_time_is_the_wall_clock(&mut cluster);
    }
    assert_pause_keeps_its_length(&mut cluster, began);
    assert_eq!(cluster.core.state.clock_corrections, 2);
}

#[test]
fn a_stored_time_far_ahead_returns() {
    let mut cluster = Cluster::new(|_| {});
    cluster.core.state.wall.0 += YEAR;
    cluster.elect();
    let began = pause(&mut cluster);
    cluster.run(12 * SECOND);
    assert_time_is_the_wall_clock(&mut cluster);
    assert_pause_keeps_its_length(&mut cluster, began);
}

#[test]
fn a_follower_that_started_with_a_wrong_clock_keeps_the_pause() {
    let mut cluster = Cluster::new(|_| {});
    let began = pause(&mut cluster);
    let mut follower = Controller::new(WITNESS);
    let wrong = cluster.wall().plus(Duration::from_millis(YEAR));
    follower.step(
        BootTime(cluster.now),
        wrong,
        &cluster.core.state,
        Input::Applied,
    );

    cluster.record_incarnation(WITNESS, 9_000);
    follower.step(
        BootTime(cluster.now),
        wrong,
        &cluster.core.state,
        Input::Applied,
    );

    let elected = cluster.core.begin_term(WITNESS);
    cluster.core.leader = follower;
    cluster.wall_ahead = YEAR;
    cluster.send(elected);
    assert_pause_keeps_its_length(&mut cluster, began);
}

#[test]
fn a_clock_that_the_majority_contradicts_is_not_followed() {
    let mut cluster = Cluster::new(|_| {});
    let mut report = cluster.core.basic_report(WITNESS);
    report
        .faults
        .insert(FaultKind::Clock, "the clock is ahead".to_owned());
    cluster.silent.insert(WITNESS);
    cluster.send(Input::Report(Box::new(report)));
    cluster.wall_ahead = YEAR;
    cluster.run(12 * SECOND);
    assert_eq!(cluster.core.state.clock_corrections, 0);
}

#[test]
fn nothing_else_is_proposed_until_a_correction_is_applied() {
    let mut cluster = Cluster::new(|_| {});
    cluster.core.state.wall.0 += YEAR;
    cluster.run(9 * SECOND);
    cluster.now += 2 * SECOND;

    let effects = cluster.decide(Input::Tick);
    let mut proposals = effects.iter().filter_map(|effect| match effect {
        ControllerEffect::Propose {
            ticket, proposal, ..
        } => Some((*ticket, &proposal.command)),
        _ => None,
    });
    let (ticket, command) = proposals.next().unwrap();
    assert!(
        matches!(command, Command::CorrectClock { .. }),
        "{command:?}"
    );
    assert_eq!(proposals.next(), None);

    cluster.send(Input::ProposalDone {
        ticket,
        outcome: Err(ProposalFailure::Unknown),
    });
    assert!(
        cluster
            .request(OperatorAction::Propose(Command::ResetBreaker))
            .unwrap_err()
            .retryable()
    );
    cluster.run(SECOND);
    assert_time_is_the_wall_clock(&mut cluster);
}

#[test]
fn other_tasks_propose_no_time_ahead_of_the_cluster() {
    let mut cluster = Cluster::new(|_| {});
    let now = BootTime(cluster.now);
    let right = cluster.wall();
    cluster.wall_ahead = YEAR;
    assert_eq!(
        cluster.core.leader.proposal_time(now, cluster.wall()),
        right
    );
}
