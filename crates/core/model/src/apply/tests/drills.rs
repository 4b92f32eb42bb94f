//! Drills: the conditions for starting and ending one, and their independence of other commands.

use super::super::DrillBlock;
use super::{
    Cluster, Command, Event, Format, Incarnation, NodeId, OperationKind, Refusal, Step, WallTime,
    finish, ip, samples,
};
use crate::drill::{
    DRILL_LENGTH_MAX, DRILL_TEXT_BYTES_MAX, DRILLS_MAX, DrillOutcome, SUMMARY_BYTES_MAX,
};
use crate::ids::DrillId;
use crate::spec::{ClusterSpec, HumanDuration};
use std::sync::Arc;
use std::time::Duration;

const MINUTE: Duration = Duration::from_mins(1);

fn begin(cluster: &Cluster, timeout: Duration) -> Command {
    Command::BeginDrill {
        name: "switchover-and-back".to_owned(),
        by: "operator anna".to_owned(),
        runner: NodeId(3),
        incarnation: Incarnation(30),
        // The next proposal comes 10 ms later.
        until: WallTime(cluster.wall + 10).plus(timeout),
    }
}

fn start_drill(cluster: &mut Cluster) -> DrillId {
    let command = begin(cluster, MINUTE);
    cluster.done(command);
    cluster.state.drill.as_ref().unwrap().id
}

fn end(drill: DrillId) -> Command {
    Command::EndDrill {
        drill,
        outcome: DrillOutcome::Passed,
        summary: "{}".to_owned(),
    }
}

fn blocked(cluster: &mut Cluster, timeout: Duration) -> DrillBlock {
    let command = begin(cluster, timeout);
    match cluster.propose(command).result {
        Err(Refusal::DrillBlocked(why)) => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_drill_begins_is_stopped_and_ends() {
    let mut cluster = Cluster::new();
    let command = begin(&cluster, MINUTE);
    let events = cluster.done(command);
    let drill = DrillId(cluster.index);
    let running = cluster.state.drill.clone().unwrap();
    assert_eq!(
        (running.id, running.by.as_str(), running.runner),
        (drill, "operator anna", NodeId(3))
    );
    assert!(matches!(&events[..], [Event::DrillBegan { drill: began, .. }] if *began == drill));

    let stop = Command::StopDrill {
        drill,
        reason: "a big meeting".to_owned(),
    };
    let events = cluster.done(stop.clone());
    assert!(
        matches!(&events[..], [Event::DrillStopped { reason, .. }] if reason == "a big meeting")
    );
    cluster.unchanged(stop);
    assert_eq!(
        cluster
            .state
            .drill
            .as_ref()
            .unwrap()
            .stop
            .as_ref()
            .unwrap()
            .by,
        "controller"
    );

    let events = cluster.done(end(drill));
    let name = "switchover-and-back".to_owned();
    assert_eq!(
        events,
        [Event::DrillEnded {
            drill,
            name,
            outcome: DrillOutcome::Passed
        }]
    );
    assert_eq!(cluster.state.drill, None);
    let record = cluster.state.drills.back().unwrap();
    assert_eq!(
        (record.id, record.since, record.ended),
        (drill, running.since, cluster.state.wall)
    );
    cluster.refused(end(drill), &Refusal::NoSuchDrill(drill));
    cluster.refused(
        Command::StopDrill {
            drill,
            reason: String::new(),
        },
        &Refusal::NoSuchDrill(drill),
    );
}

#[test]
fn one_drill_at_a_time_on_a_live_node() {
    let mut cluster = Cluster::new();
    let drill = start_drill(&mut cluster);
    let second = begin(&cluster, MINUTE);
    cluster.refused(second, &Refusal::DrillRunning(drill));
    cluster.done(end(drill));
    cluster.done(Command::RecordIncarnation {
        node: NodeId(3),
        incarnation: Incarnation(31),
        format_max: Format::NEWEST,
        version: String::new(),
    });
    let late = begin(&cluster, MINUTE);
    cluster.refused(late, &Refusal::UnknownNode(NodeId(3)));
}

#[test]
fn moves_block_drills_but_drills_do_not_block_moves() {
    let mut cluster = Cluster::new();
    let operation = cluster.begin(OperationKind::Placement, 1);
    assert_eq!(blocked(&mut cluster, MINUTE), DrillBlock::Moving(operation));

    let mut cluster = Cluster::new();
    cluster.move_to(OperationKind::Placement, 1);
    let drill = start_drill(&mut cluster);

    // A real failure during the drill.
    cluster.move_to(OperationKind::Failover, 3);
    assert_eq!(
        cluster.state.drill.as_ref().map(|running| running.id),
        Some(drill)
    );

    let operation = cluster.begin(OperationKind::Switchover, 1);
    cluster.done(finish(operation, Step::Drain));
    cluster.done(end(drill));
    assert!(
        cluster.state.floating_ips[&ip()].operation.is_some(),
        "its end cancels no move"
    );
}

#[test]
fn a_pause_blocks_drills() {
    let mut cluster = Cluster::new();
    let until = WallTime(cluster.wall).plus(MINUTE);
    cluster.done(Command::Pause {
        until,
        reason: "a kernel update".to_owned(),
    });
    assert_eq!(
        blocked(&mut cluster, MINUTE),
        DrillBlock::Paused("controller".to_owned())
    );

    // An expired pause does not block a drill, even before its end is recorded.
    cluster.wall = until.0;
    start_drill(&mut cluster);
}

#[test]
fn a_drill_lasts_two_hours_at_most() {
    let mut cluster = Cluster::new();
    for length in [
        Duration::ZERO,
        DRILL_LENGTH_MAX + Duration::from_millis(1),
        Duration::from_hours(90),
    ] {
        assert_eq!(
            blocked(&mut cluster, length),
            DrillBlock::Length(HumanDuration(length))
        );
    }
    let longest = begin(&cluster, DRILL_LENGTH_MAX);
    cluster.done(longest);
}

#[test]
fn the_specification_restricts_drill_times() {
    let mut cluster = Cluster::new();
    let apply = |cluster: &mut Cluster, change: &dyn Fn(&mut ClusterSpec)| {
        let mut spec = samples::spec_with_windows();
        change(&mut spec);
        cluster.done(Command::ApplySpec {
            spec: Arc::new(spec),
        });
    };
    apply(&mut cluster, &|spec| spec.drills.allowed = false);
    assert_eq!(blocked(&mut cluster, MINUTE), DrillBlock::NotAllowed);

    apply(&mut cluster, &|_| {});
    // Monday, the fifth of January 1970, 07:30.
    cluster.wall = (4 * 24 * 60 + 7 * 60 + 30) * 60_000;
    let why = blocked(&mut cluster, 31 * MINUTE);
    assert!(
        matches!(why, DrillBlock::Window(..)),
        "it would reach into the window: {why}"
    );
    assert!(why.to_string().contains("mon,tue 08:00-18:00 UTC"), "{why}");

    let drill = start_drill(&mut cluster);
    // A window that begins during a drill does not end it.
    cluster.wall += 60 * 60_000;
    cluster.done(end(drill));
}

#[test]
fn long_texts_are_refused() {
    let mut cluster = Cluster::new();
    let long = "x".repeat(DRILL_TEXT_BYTES_MAX + 1);
    let Command::BeginDrill {
        name,
        by,
        runner,
        incarnation,
        until,
    } = begin(&cluster, MINUTE)
    else {
        unreachable!()
    };

    for (name, by) in [(long.clone(), by), (name, long.clone())] {
        let command = Command::BeginDrill {
            name,
            by,
            runner,
            incarnation,
            until,
        };
        let refused = cluster.propose(command).result;
        assert!(
            matches!(refused, Err(Refusal::DrillTextTooLong { .. })),
            "{refused:?}"
        );
    }

    let drill = start_drill(&mut cluster);
    let refused = cluster
        .propose(Command::StopDrill {
            drill,
            reason: long,
        })
        .result;
    assert!(
        matches!(refused, Err(Refusal::DrillTextTooLong { .. })),
        "{refused:?}"
    );

    let summary = "x".repeat(SUMMARY_BYTES_MAX + 1);
    let refused = cluster
        .propose(Command::EndDrill {
            drill,
            outcome: DrillOutcome::Failed,
            summary,
        })
        .result;
    assert!(
        matches!(refused, Err(Refusal::DrillTextTooLong { .. })),
        "{refused:?}"
    );
    assert!(cluster.state.drill.is_some());
}

#[test]
fn the_history_is_bounded() {
    let mut cluster = Cluster::new();
    for _ in 0..DRILLS_MAX + 3 {
        let drill = start_drill(&mut cluster);
        cluster.done(end(drill));
    }
    assert_eq!(cluster.state.drills.len(), DRILLS_MAX);
    assert!(
        cluster
            .state
            .drills
            .iter()
            .is_sorted_by_key(|record| record.id)
    );
}
