//! The stored format rises without the members that have never started.

use crate::cluster::{Cluster, SBG_1, SBG_2};
use std::time::Duration;
use twinsite_model::{Command, Format, Incarnation};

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
