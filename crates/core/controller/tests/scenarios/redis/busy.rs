//! Servers that keep their node waiting for a reply.

use super::impaired::{apart, changes, is_primary, wait_for_alarm};
use super::{managed, primary};
use crate::cluster::{Cluster, GRA_1, SBG_1};
use std::time::Duration;
use twinsite_controller::OperatorAction;

const SLOW_COMMAND: Duration = Duration::from_secs(5);

fn switch() -> OperatorAction {
    OperatorAction::SwitchRedis {
        to: SBG_1,
        why: "asked by anna".to_owned(),
    }
}

fn assert_hands_over(cluster: &mut Cluster) {
    cluster.redis.busy.clear();
    cluster.run_until("the replica", |cluster| is_primary(cluster, SBG_1));
    assert_eq!(changes(cluster), 1);
    assert_eq!(cluster.core.state.redis.moves[0].loss, None);
}

#[test]
fn failed_probes_of_a_busy_primary_cause_no_takeover() {
    let mut cluster = apart();
    let before = primary(&cluster);
    cluster.redis.busy.insert(SBG_1);
    // An endpoint reports a silent server after a second.
    cluster.redis.idle_endpoints = true;
    cluster.run(Duration::from_secs(1));
    cluster.redis.idle_endpoints = false;
    cluster.run(2 * SLOW_COMMAND);
    wait_for_alarm(&mut cluster, SBG_1, "it is busy");

    // The owner notices the end later than the primary's node.
    cluster.redis.busy.clear();
    cluster.redis.unreached.insert((GRA_1, SBG_1));
    cluster.run(Duration::from_millis(900));
    assert_eq!(primary(&cluster), before);
    cluster.run_until("a takeover", |cluster| is_primary(cluster, GRA_1));
}

#[test]
fn a_busy_replica_takes_over_only_when_it_responds() {
    let mut cluster = managed();
    cluster.redis.busy.insert(SBG_1);
    cluster.run(Duration::from_secs(1));
    cluster.request(switch()).unwrap_err();
    cluster.redis.dead.insert(GRA_1);
    cluster.run(SLOW_COMMAND);
    assert_eq!(changes(&cluster), 0);

    cluster.redis.busy.clear();
    cluster.run_until("the replica", |cluster| is_primary(cluster, SBG_1));
}

#[test]
fn a_begun_switch_waits_for_a_busy_primary() {
    let mut cluster = managed();
    cluster.request(switch()).unwrap();
    cluster.redis.busy.insert(GRA_1);
    cluster.run(SLOW_COMMAND);
    assert_hands_over(&mut cluster);
}

#[test]
fn a_planned_switch_begins_only_after_a_slow_command() {
    let mut cluster = managed();
    cluster.redis.busy.insert(GRA_1);
    cluster.run(Duration::from_secs(1));
    let refusal = cluster.request(switch()).unwrap_err().to_string();
    assert!(refusal.contains("primary is busy"), "{refusal}");

    cluster.emptied.insert(GRA_1);
    cluster.run(SLOW_COMMAND / 2);
    assert!(is_primary(&cluster, GRA_1));
    assert_hands_over(&mut cluster);
}

#[test]
fn a_primary_that_stays_busy_delays_no_switch_forever() {
    let mut cluster = managed();
    cluster.redis.busy.insert(GRA_1);
    cluster.run(2 * SLOW_COMMAND);
    cluster.request(switch()).unwrap();
    cluster.run(6 * SLOW_COMMAND);
    assert!(is_primary(&cluster, GRA_1));
    assert_eq!(cluster.core.state.redis.moves[0].loss, None);
}
