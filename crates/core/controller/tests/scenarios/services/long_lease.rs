//! The long lease: when it is granted and ended, and what operators are told.

use super::headline;
use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip};
use std::time::Duration;
use twinsite_controller::{Headline, OperatorAction, OperatorRefusal};
use twinsite_model::{BootTime, LongLease, NodeId, Verdict};

const SECOND: Duration = Duration::from_secs(1);

fn lease(cluster: &Cluster) -> Option<&LongLease> {
    cluster.core.state.long_leases.get(&ip())
}

fn keepers(cluster: &Cluster) -> Vec<NodeId> {
    let keepers = lease(cluster).into_iter().flat_map(|it| &it.keepers);
    keepers.copied().collect()
}

/// Returns a cluster that has lacked these voters for long enough.
fn without(lost: &[NodeId]) -> Cluster {
    let mut cluster = super::cluster(|_| {});
    cluster.are_silent_hosts_off = true;
    cluster.silent.extend(lost);

    cluster.run(29 * SECOND);
    assert_eq!(lease(&cluster), None);
    cluster.run(2 * SECOND);
    cluster
}

fn attest(cluster: &mut Cluster, name: &str) -> Result<(), OperatorRefusal> {
    let action = OperatorAction::AttestPowerOff(vec![name.parse().unwrap()]);
    cluster.request(action).map(drop)
}

#[test]
fn the_keepers_follow_the_voters_that_are_left() {
    let mut cluster = without(&[SBG_2]);
    assert_eq!(keepers(&cluster), [GRA_1, GRA_2]);

    cluster.silent.insert(GRA_2);
    cluster.run(SECOND);
    assert_eq!(keepers(&cluster), [GRA_1]);

    cluster.elect();
    cluster.run(SECOND);
    assert_eq!(keepers(&cluster), [GRA_1], "an election changes nothing");

    cluster.silent.clear();
    cluster.run_until("readiness", |it| headline(it) == Headline::Ready);
    assert_eq!(lease(&cluster), None);
}

#[test]
fn a_voter_that_any_node_reaches_may_carry_a_failover() {
    let mut cluster = super::cluster(|_| {});
    cluster.silent.insert(SBG_2);
    cluster.run(32 * SECOND);
    assert_eq!(lease(&cluster), None);
}

#[test]
fn a_successor_waits_for_a_silent_owner_or_for_an_operator() {
    let mut cluster = without(&[GRA_2, SBG_2]);
    assert_eq!(
        attest(&mut cluster, "gra-1"),
        Err(OperatorRefusal::AttestedNodeHeard(GRA_1))
    );

    cluster.silent = [GRA_1].into();
    cluster.run(12 * SECOND);
    assert!(!cluster.owner().unwrap().revoked);

    let state = &cluster.core.state;
    let now = BootTime(cluster.now);
    let summary = cluster.core.leader.summary(now, cluster.wall(), state);
    let summary = summary.unwrap();
    let text = summary.problem_text(state, &summary.problems[0]);
    assert!(text.title.contains("no successor takes over before"));
    assert!(text.remedy.contains("members attest-power-off gra-1"));

    assert_eq!(
        attest(&mut cluster, "sbg-1"),
        Err(OperatorRefusal::NoLongLease)
    );
    assert_eq!(attest(&mut cluster, "gra-1"), Ok(()));
    let waited = cluster.run_until("a successor", |it| it.owner_node() != Some(GRA_1));
    assert!(waited < 2 * cluster.wait(), "{waited:?}");
}

#[test]
fn an_owner_that_returns_from_a_cut_keeps_its_address_and_its_upstreams() {
    let mut cluster = without(&[GRA_2, SBG_2]);
    let owner = cluster.owner();
    cluster.silent = [GRA_1].into();
    cluster.cut_off.extend([GRA_2, SBG_1, SBG_2]);
    cluster.run(20 * SECOND);
    let upstream = "gra-meet-1".parse().unwrap();
    assert_eq!(cluster.core.state.verdict(&upstream), Verdict::Healthy);

    // Its first reports arrive before its first renewal.
    cluster.silent.clear();
    cluster.cut_off.clear();
    cluster.loses_renewals = true;
    cluster.run(SECOND / 10);
    cluster.loses_renewals = false;
    cluster.run(5 * SECOND);
    assert_eq!(cluster.owner(), owner);
    assert_eq!(lease(&cluster), None);
}

#[test]
fn nodes_without_clients_do_not_outvote_the_owner() {
    let mut cluster = super::cluster(|_| {});
    cluster.silent.insert(GRA_2);
    cluster.cut_off.extend([GRA_1, SBG_1, SBG_2, WITNESS]);
    cluster.run(10 * SECOND);

    let verdict = |name: &str| cluster.core.state.verdict(&name.parse().unwrap());
    assert_eq!(verdict("gra-meet-1"), Verdict::Healthy);
    assert_eq!(verdict("sbg-meet-1"), Verdict::Unhealthy);
    assert_eq!(cluster.owner_node(), Some(GRA_1));
}
