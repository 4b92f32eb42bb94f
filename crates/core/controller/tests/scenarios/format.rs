//! The stored format rises without the members that have never started, unless a host holds it
//! back.

use crate::cluster::{Cluster, SBG_1, SBG_2, START, WALL};
use std::time::Duration;
use twinsite_controller::OperatorAction;
use twinsite_model::{Command, Format, Incarnation, WallTime};

/// Returns a new cluster that has no record of `sbg-2`.
fn founded() -> Cluster {
    let mut cluster = Cluster::unplaced(|_| {});
    cluster.core.state.format = Format::FIRST;
    cluster.core.state.nodes.remove(&SBG_2);
    cluster.silent.insert(SBG_2);
    cluster.elect();
    cluster
}

#[test]
fn an_absent_member_holds_back_no_format_once_it_had_time_to_report() {
    let mut cluster = founded();
    cluster.run(Duration::from_millis(50));
    assert_eq!(cluster.core.state.format, Format::FIRST);
    cluster.run_until("the newest format", |cluster| {
        cluster.core.state.format == Format::NEWEST
    });
}

#[test]
fn a_silent_member_with_an_older_program_holds_back_the_format() {
    let mut cluster = founded();
    cluster.silent.insert(SBG_1);
    let incarnation = Incarnation(900);
    let version = "0.16.0".to_owned();
    cluster.commit(Command::RecordIncarnation {
        node: SBG_1,
        incarnation,
        format_max: Format::RECORDS,
        version,
    });
    cluster.run(Duration::from_secs(10));
    assert!(cluster.core.state.format <= Format::RECORDS);
}

/// Returns an upgraded cluster, in which only `sbg-1` holds the format, for the first five seconds.
/// Its reports are the last to reach the leader.
fn held() -> Cluster {
    let mut cluster = Cluster::unplaced(|_| {});
    cluster.core.state.format = Format::ROUTE_OUTAGES;
    cluster.adjust_report = |report| {
        let until = WallTime(WALL).plus(START + Duration::from_secs(5));
        report.format_held_until = (report.node == SBG_1).then_some(until);
    };
    cluster
        .reports_from
        .insert(SBG_1, START + Duration::from_millis(100));

    cluster.elect();
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.core.state.format, Format::ROUTE_OUTAGES);
    cluster
}

#[test]
fn a_hold_outlasts_the_silence_of_its_host_and_then_ends_by_itself() {
    let mut cluster = held();
    cluster.silent.insert(SBG_1);
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.core.state.format, Format::ROUTE_OUTAGES);

    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.core.state.format, Format::NEWEST);
}

#[test]
fn an_operator_ends_a_hold_only_when_every_node_reads_the_format() {
    let format = Format::NEWEST;
    let finish = || OperatorAction::Propose(Command::RaiseFormat { format });
    let mut cluster = held();
    cluster.request(finish()).unwrap();
    assert_eq!(cluster.core.state.format, format);

    let mut cluster = held();
    cluster.silent.insert(SBG_2);
    cluster.commit(Command::RecordIncarnation {
        node: SBG_2,
        incarnation: Incarnation(900),
        format_max: Format::ROUTE_OUTAGES,
        version: "0.18.0".to_owned(),
    });
    cluster.request(finish()).unwrap_err();
}
