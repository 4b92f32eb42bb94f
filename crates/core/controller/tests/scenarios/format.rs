//! The stored format rises without the members that have never started, unless a host holds it
//! back. A cluster with old data does nothing else until then.

use crate::cluster::{Cluster, SBG_1, SBG_2, START, WALL, ip};
use std::time::Duration;
use twinsite_controller::OperatorAction;
use twinsite_model::{BootTime, Command, Format, Incarnation, WallTime};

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
fn a_silent_member_with_the_previous_program_holds_back_the_format() {
    let mut cluster = founded();
    cluster.silent.insert(SBG_1);
    let incarnation = Incarnation(900);
    let version = "previous".to_owned();
    cluster.commit(Command::RecordIncarnation {
        node: SBG_1,
        incarnation,
        format_max: Format::PREVIOUS,
        version,
    });
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.core.state.format, Format::PREVIOUS);
}

/// Returns an upgraded cluster, in which only `sbg-1` holds the format, for the first five seconds.
/// Its reports are the last to reach the leader.
fn held() -> Cluster {
    let mut cluster = Cluster::unplaced(|_| {});
    cluster.core.state.format = Format::PREVIOUS;
    cluster.adjust_report = |report| {
        let until = WallTime(WALL).plus(START + Duration::from_secs(5));
        report.format_held_until = (report.node == SBG_1).then_some(until);
    };
    cluster
        .reports_from
        .insert(SBG_1, START + Duration::from_millis(100));

    cluster.elect();
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.core.state.format, Format::PREVIOUS);
    cluster
}

#[test]
fn a_hold_outlasts_the_silence_of_its_host_and_then_ends_by_itself() {
    let mut cluster = held();
    cluster.silent.insert(SBG_1);
    cluster.run(Duration::from_secs(2));
    assert_eq!(cluster.core.state.format, Format::PREVIOUS);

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
        format_max: Format::PREVIOUS,
        version: "previous".to_owned(),
    });
    cluster.request(finish()).unwrap_err();
}

/// A format that this program only replays.
const OLD: Format = Format(Format::PREVIOUS.0 - 1);

/// Returns a cluster with old data, whose hosts have just got the package.
fn with_old_data() -> Cluster {
    let mut cluster = Cluster::unplaced(|_| {});
    cluster.core.state.format = OLD;
    cluster.proposed.clear();
    cluster.adjust_report = |report| {
        report.format_held_until = Some(WallTime(WALL).plus(Duration::from_hours(168)));
    };
    cluster
}

fn keep_old_program(cluster: &mut Cluster) {
    let recorded = cluster.core.state.nodes.get_mut(&SBG_2).unwrap();
    recorded.format_max = OLD;
}

#[test]
fn a_hold_never_delays_the_previous_format() {
    let mut cluster = with_old_data();
    cluster.elect();
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.core.state.format, Format::PREVIOUS);
    assert!(cluster.core.state.owner(&ip()).is_some());
}

#[test]
fn old_data_is_served_without_a_dead_member() {
    let mut cluster = with_old_data();
    keep_old_program(&mut cluster);
    cluster.silent.insert(SBG_2);
    cluster.elect();
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.core.state.format, Format::NEWEST);
    assert!(cluster.core.state.owner(&ip()).is_some());
}

#[test]
fn beside_a_running_old_program_the_leader_proposes_nothing_and_names_the_node() {
    let mut cluster = with_old_data();
    keep_old_program(&mut cluster);
    cluster.elect();
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.core.state.format, OLD);
    assert_eq!(cluster.proposed, []);
    cluster
        .request(OperatorAction::Propose(Command::ResetBreaker))
        .unwrap_err();

    let state = &cluster.core.state;
    let leader = &cluster.core.leader;
    let summary = leader.summary(BootTime(cluster.now), cluster.wall(), state);
    let summary = summary.unwrap();
    let text = summary.problem_text(state, &summary.problems[0]);
    assert!(
        text.title.contains("sbg-2 last ran another version"),
        "{text:?}"
    );
}
