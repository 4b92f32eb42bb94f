//! A reload on a shared network gives the address only to a node that a switchover would accept.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, ip};
use std::time::Duration;
use twinsite_controller::{FaultKind, NodeReport, ReleaseSource};

const SECOND: Duration = Duration::from_secs(1);

fn lack_files(report: &mut NodeReport) {
    let why = "a directory is missing".to_owned();
    report.faults.insert(FaultKind::Files, why);
}

/// Returns the cluster one second after its owner has released the address for a reload.
fn reloading(adjust_report: fn(&mut NodeReport)) -> Cluster {
    let mut cluster = Cluster::new(|_| {});
    cluster.adjust_report = adjust_report;
    cluster.run(SECOND);

    let owner = cluster.owner().unwrap();
    assert_eq!(owner.node, GRA_1);
    cluster.silent.insert(GRA_1);
    cluster.release(&ip(), &owner, ReleaseSource::ReloadingHolder);
    cluster.run(SECOND);
    cluster
}

fn without_fit_standby() -> Cluster {
    reloading(|report| {
        if [GRA_2, SBG_1, SBG_2].contains(&report.node) {
            lack_files(report);
        }
    })
}

#[test]
fn a_standby_that_is_no_worse_than_the_owner_gets_the_address() {
    assert_eq!(reloading(|_| {}).owner_node(), Some(GRA_2));
    assert_eq!(reloading(lack_files).owner_node(), Some(GRA_2));
}

#[test]
fn without_a_fit_standby_the_address_waits_for_the_successor() {
    let mut cluster = without_fit_standby();
    let before = cluster.owner().unwrap();
    assert_eq!(before.node, GRA_1);

    cluster.silent.remove(&GRA_1);
    cluster.record_incarnation(GRA_1, before.incarnation.0 + 1);
    cluster.run_until("the successor", |cluster| {
        cluster.owner().unwrap().token > before.token && cluster.is_settled()
    });
    assert_eq!(cluster.owner_node(), Some(GRA_1));
    assert!(cluster.core.state.automatic_failovers.is_empty());
}

#[test]
fn an_unfit_standby_replaces_a_successor_that_does_not_start() {
    let mut cluster = without_fit_standby();
    cluster.run(11 * SECOND);
    assert_eq!(cluster.owner_node(), Some(GRA_2));
}
