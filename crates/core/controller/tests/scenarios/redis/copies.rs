//! No automatic decision discards the only good copy of the data.

use super::impaired::{apart, changes, is_primary, wait_for_alarm};
use super::{managed, mode, primary, starting};
use crate::cluster::{Cluster, GRA_1, SBG_1};
use std::time::Duration;
use twinsite_controller::OperatorAction;
use twinsite_model::{Command, NodeId, RedisMode};

/// Time after which an unlinked replica is stale.
const LONG: Duration = Duration::from_secs(35);

/// Ways in which the replica beside gra-1 has no good copy: it is empty, has an old disk, or fell
/// behind.
const BAD_COPIES: [fn(&mut Cluster); 3] = [
    |cluster| cluster.redis.restart(GRA_1, 0),
    |cluster| {
        cluster.run(LONG);
        cluster.redis.restart(GRA_1, 500);
    },
    |cluster| cluster.run(LONG),
];

/// Returns a cluster whose primary beside sbg-1 has just lost its replica.
fn unlinked() -> Cluster {
    let mut cluster = apart();
    cluster.redis.unlinked = true;
    cluster.run_until("no replica", |cluster| {
        mode(cluster) == Some(RedisMode::Solo)
    });
    cluster
}

fn choose(cluster: &mut Cluster, to: NodeId) {
    cluster
        .request(OperatorAction::SwitchRedis {
            to,
            why: "asked by anna".to_owned(),
        })
        .unwrap();
    cluster.run_until("the operator's choice", |cluster| is_primary(cluster, to));
}

#[test]
fn only_an_operator_replaces_an_unreached_primary_with_a_bad_copy() {
    for spoil in BAD_COPIES {
        let mut cluster = unlinked();
        spoil(&mut cluster);
        cluster.redis.unreached.insert((GRA_1, SBG_1));
        wait_for_alarm(
            &mut cluster,
            GRA_1,
            "stop that primary and discard its data",
        );
        assert_eq!(changes(&cluster), 1);

        cluster.redis.dead.insert(SBG_1);
        wait_for_alarm(&mut cluster, GRA_1, "sbg-1 may have the only good copy");
        choose(&mut cluster, GRA_1);
        assert!(
            cluster
                .core
                .state
                .redis
                .moves
                .back()
                .unwrap()
                .loss
                .is_some()
        );
    }
}

#[test]
fn a_primary_without_its_node_is_not_replaced_with_a_bad_copy() {
    for spoil in BAD_COPIES {
        let mut cluster = unlinked();
        spoil(&mut cluster);
        let before = primary(&cluster);
        cluster.silent.insert(SBG_1);
        wait_for_alarm(&mut cluster, GRA_1, "`twinsite redis switch gra-1`");
        cluster.commit(Command::RetireNode { node: SBG_1 });
        cluster.elect();
        cluster.run(Duration::from_secs(5));
        assert_eq!(primary(&cluster), before);
    }
}

#[test]
fn a_replica_that_was_recently_in_step_takes_over() {
    let mut cluster = apart();
    cluster.run(LONG);
    cluster.redis.unlinked = true;
    cluster.run(LONG / 2);
    cluster.redis.unreached.insert((GRA_1, SBG_1));
    cluster.run_until("the replica", |cluster| is_primary(cluster, GRA_1));
}

#[test]
fn a_takeover_ends_when_its_target_loses_its_data() {
    let mut cluster = unlinked();
    cluster.redis.unreached.insert((GRA_1, SBG_1));
    cluster.redis.deaf.insert(GRA_1);
    cluster.run_until("the takeover", |cluster| primary(cluster).is_none());
    cluster.redis.restart(GRA_1, 0);
    cluster.run_until("its end", |cluster| primary(cluster).is_some());
    assert!(is_primary(&cluster, SBG_1));
}

#[test]
fn a_planned_switch_that_loses_both_copies_waits_for_an_operator() {
    let mut cluster = managed();
    cluster
        .request(OperatorAction::SwitchRedis {
            to: SBG_1,
            why: "planned".to_owned(),
        })
        .unwrap();
    cluster.redis.unlinked = true;
    cluster.redis.dead.insert(GRA_1);
    cluster.redis.restart(SBG_1, 0);
    wait_for_alarm(&mut cluster, SBG_1, "gra-1 may have the only good copy");
    cluster.run(Duration::from_secs(5));
    assert_eq!(primary(&cluster), None);
    choose(&mut cluster, SBG_1);
}

#[test]
fn an_emptied_primary_waits_for_its_silent_replica() {
    let mut cluster = managed();
    cluster.redis.dead.insert(SBG_1);
    cluster.redis.restart(GRA_1, 0);
    wait_for_alarm(&mut cluster, GRA_1, "sbg-1 may have the only good copy");
    cluster.redis.restart(SBG_1, 10);
    cluster.run_until("the replica", |cluster| is_primary(cluster, SBG_1));
    assert_eq!(changes(&cluster), 1);
}

#[test]
fn a_paired_replicas_disk_is_enough_after_a_power_cut() {
    let mut cluster = managed();
    cluster.redis.dead.extend([GRA_1, SBG_1]);
    cluster.run(LONG);
    cluster.redis.restart(SBG_1, 10);
    cluster.elect();
    cluster.run_until("the replica", |cluster| is_primary(cluster, SBG_1));
}

#[test]
fn the_replica_of_an_empty_primary_takes_over() {
    let mut cluster = managed();
    cluster.redis.known.get_mut(&GRA_1).unwrap().keys = 0;
    cluster.run(Duration::from_secs(1));
    cluster.redis.dead.insert(GRA_1);
    cluster.redis.known.get_mut(&SBG_1).unwrap().keys = 0;
    cluster.run_until("the replica", |cluster| is_primary(cluster, SBG_1));
}

#[test]
fn empty_servers_get_a_primary_when_all_respond() {
    let mut cluster = managed();
    cluster.redis.restart(GRA_1, 0);
    cluster.redis.restart(SBG_1, 0);
    cluster.run_until("a primary", |cluster| changes(cluster) == 1);
}

#[test]
fn the_first_primary_waits_for_all_servers_or_an_operator() {
    let mut cluster = starting();
    cluster.redis.dead.insert(GRA_1);
    wait_for_alarm(&mut cluster, SBG_1, "gra-1 may have the only good copy");
    assert_eq!(primary(&cluster), None);
    choose(&mut cluster, SBG_1);
}

#[test]
fn the_forecast_names_a_replica_that_would_not_take_over() {
    let mut cluster = managed();
    let is_named =
        |cluster: &mut Cluster| format!("{:?}", cluster.explain()).contains("not in step");
    cluster.run(Duration::from_secs(1));
    assert!(!is_named(&mut cluster));
    cluster.redis.unlinked = true;
    cluster.redis.restart(SBG_1, 0);
    cluster.run(Duration::from_secs(1));
    assert!(is_named(&mut cluster));
}
