//! Servers that respond to their node but cannot serve clients, and the loss that a change reports.

use super::{managed, mode, primary};
use crate::cluster::{Cluster, GRA_1, SBG_1, SBG_2, move_request};
use std::time::Duration;
use twinsite_controller::report::{RedisMemory, RedisProgress};
use twinsite_controller::{Alarm, Notice, OperatorAction};
use twinsite_model::{MoveKind, MoveTarget, NodeId, RedisMode};

const MINUTE: Duration = Duration::from_secs(60);

pub(super) fn changes(cluster: &Cluster) -> usize {
    cluster.core.state.redis.moves.len()
}

pub(super) fn is_primary(cluster: &Cluster, node: NodeId) -> bool {
    primary(cluster).is_some_and(|(primary, _)| primary == node)
}

pub(super) fn wait_for_alarm(cluster: &mut Cluster, server: NodeId, text: &str) {
    let names_it = |notice: &Notice| matches!(notice, Notice::AlarmRaised(Alarm::RedisImpaired { node, why }) if *node == server && why.contains(text));
    cluster.run_until_within(text, MINUTE / 2, |cluster| {
        cluster.notices.iter().any(names_it)
    });
}

/// Returns a cluster whose primary is not at the owner's site.
pub(super) fn apart() -> Cluster {
    let mut cluster = managed();
    cluster
        .request(OperatorAction::SwitchRedis {
            to: SBG_1,
            why: "asked by anna".to_owned(),
        })
        .unwrap();
    cluster.run_until("a pair", |cluster| {
        is_primary(cluster, SBG_1) && mode(cluster) == Some(RedisMode::Paired)
    });
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.owner_node(), Some(GRA_1));
    cluster
}

#[test]
fn a_primary_with_a_full_disk_hands_over_without_loss() {
    let mut cluster = managed();
    cluster.redis.full_disks.insert(GRA_1);
    cluster.run_until("the replica", |cluster| is_primary(cluster, SBG_1));
    assert_eq!(cluster.core.state.redis.moves.back().unwrap().loss, None);
    wait_for_alarm(&mut cluster, GRA_1, "cannot write to its disk");
    cluster.run(MINUTE / 3);
    assert_eq!(changes(&cluster), 1);
}

#[test]
fn a_replica_with_a_full_disk_is_shown_and_never_takes_over() {
    let mut cluster = managed();
    cluster.redis.full_disks.insert(SBG_1);
    wait_for_alarm(&mut cluster, SBG_1, "cannot write to its disk");
    let switchover = move_request(MoveKind::Switchover, MoveTarget::Node(SBG_1), &[]);
    cluster.request(OperatorAction::Move(switchover)).unwrap();
    cluster.run_until("the move", |cluster| {
        cluster.is_settled() && cluster.owner_node() == Some(SBG_1)
    });
    cluster.redis.full_disks.insert(GRA_1);
    wait_for_alarm(&mut cluster, GRA_1, "cannot write to its disk");
    assert_eq!(changes(&cluster), 0);
}

/// As primary, such a server would reject all writes, and also the replica that could replace it.
#[test]
fn a_switch_to_a_replica_with_a_full_disk_is_refused() {
    let mut cluster = managed();
    let switch = || OperatorAction::SwitchRedis {
        to: SBG_1,
        why: "asked by anna".to_owned(),
    };
    cluster.redis.full_disks.insert(SBG_1);
    cluster.run(Duration::from_secs(1));

    let refusal = cluster.request(switch()).unwrap_err().to_string();
    assert!(
        refusal.contains("sbg-1 cannot become primary now: it cannot write to its disk"),
        "{refusal}"
    );

    cluster.redis.full_disks.clear();
    cluster.run(Duration::from_secs(1));
    cluster.request(switch()).unwrap();
    cluster.run_until("the replica", |cluster| is_primary(cluster, SBG_1));
}

#[test]
fn an_unfit_replica_replaces_only_a_primary_that_is_gone() {
    for has_full_disk in [true, false] {
        let mut cluster = apart();
        if has_full_disk {
            cluster.redis.full_disks.insert(GRA_1);
        } else {
            cluster.redis.unreached.insert((GRA_1, GRA_1));
        }
        cluster.run(Duration::from_secs(1));
        let before = primary(&cluster);
        let switch = || OperatorAction::SwitchRedis {
            to: GRA_1,
            why: "asked by anna".to_owned(),
        };
        cluster.request(switch()).unwrap_err();

        // The primary's node stops, and its server keeps running.
        cluster.emptied.insert(SBG_1);
        cluster.run(MINUTE / 10);
        cluster.silent.insert(SBG_1);
        cluster.run(MINUTE / 4);
        cluster.request(switch()).unwrap_err();
        assert_eq!(primary(&cluster), before);
        assert!(
            !cluster
                .notices
                .contains(&Notice::AlarmRaised(Alarm::RedisMissing))
        );

        cluster.redis.dead.insert(SBG_1);
        cluster.redis.unreached.insert((GRA_1, SBG_1));
        cluster.run_until("the last resort", |cluster| is_primary(cluster, GRA_1));
    }
}

#[test]
fn a_restarted_primary_precedes_an_unfit_replica_only_with_its_data() {
    for (keys, expected) in [(10, GRA_1), (0, SBG_1)] {
        let mut cluster = managed();
        let (_, token) = primary(&cluster).unwrap();
        cluster.redis.full_disks.insert(SBG_1);
        cluster.run(Duration::from_secs(1));
        cluster.redis.dead.insert(GRA_1);
        cluster.run(Duration::from_secs(2));

        cluster.redis.restart(GRA_1, keys);
        let behind = Duration::from_secs(4);
        let restarted = cluster.redis.known.get_mut(&GRA_1).unwrap();
        restarted.condition.progress = Some(RedisProgress { token, behind });
        cluster.run_until("a change", |cluster| changes(cluster) > 0);
        assert_eq!(cluster.core.state.redis.moves[0].to, expected);
    }
}

#[test]
fn a_primary_that_still_serves_reads_is_not_replaced_with_loss() {
    let mut cluster = managed();
    cluster.redis.unlinked = true;
    cluster.redis.full_disks.insert(GRA_1);
    wait_for_alarm(&mut cluster, GRA_1, "cannot write to its disk");
    assert_eq!(changes(&cluster), 0);
}

#[test]
fn full_memory_raises_an_alarm_and_changes_no_primary() {
    let mut cluster = managed();
    for (memory, text) in [
        (RedisMemory::Low, "close to `maxmemory`"),
        (RedisMemory::Exhausted, "rejects writes; raise"),
    ] {
        cluster
            .redis
            .known
            .get_mut(&GRA_1)
            .unwrap()
            .condition
            .memory = memory;
        wait_for_alarm(&mut cluster, GRA_1, text);
    }
    assert_eq!(changes(&cluster), 0);
}

#[test]
fn a_primary_that_the_owner_does_not_reach_is_replaced() {
    let mut cluster = apart();
    cluster
        .redis
        .unreached
        .extend([(GRA_1, SBG_1), (SBG_1, GRA_1)]);
    cluster.redis.unlinked = true;

    let began = cluster.now;
    cluster.run_until("the replica", |cluster| is_primary(cluster, GRA_1));
    let change = cluster.core.state.redis.moves.back().unwrap();
    assert_eq!(
        change.why,
        "the primary is impaired: the endpoint on gra-1 does not reach it"
    );
    assert!(
        change.loss.unwrap().last.unwrap() >= cluster.since(began),
        "{change:?}"
    );
    cluster.run(MINUTE / 3);
    assert_eq!(changes(&cluster), 2, "only the owner's view counts");
}

#[test]
fn failed_probes_alone_raise_an_alarm_and_change_no_primary() {
    let cases = [
        (
            &[(GRA_1, SBG_1), (GRA_1, GRA_1)][..],
            true,
            "gra-1 does not reach it",
        ),
        (&[(SBG_2, SBG_1)], true, "sbg-2 does not reach it"),
        (&[(GRA_1, SBG_1)], false, "gra-1 does not reach it"),
    ];

    for (paths, endpoints_notice, text) in cases {
        let mut cluster = apart();
        cluster.redis.unreached.extend(paths);
        cluster.redis.idle_endpoints = !endpoints_notice;
        wait_for_alarm(&mut cluster, SBG_1, text);
        assert_eq!(changes(&cluster), 1, "{paths:?}");
    }
}

#[test]
fn a_pause_blocks_takeovers() {
    let mut cluster = managed();
    cluster
        .request(OperatorAction::Pause {
            duration: Some(MINUTE),
            reason: "new disk".to_owned(),
        })
        .unwrap();
    cluster.redis.full_disks.insert(GRA_1);
    wait_for_alarm(&mut cluster, GRA_1, "cannot write to its disk");
    assert_eq!(changes(&cluster), 0);
}

#[test]
fn takeovers_back_off_when_the_fault_follows_the_primary() {
    let mut cluster = managed();
    let mut gaps = Vec::new();
    for (from, to) in [(GRA_1, SBG_1), (SBG_1, GRA_1), (GRA_1, SBG_1)] {
        cluster.redis.full_disks = [from].into();
        gaps.push(
            cluster.run_until_within("a takeover", 2 * MINUTE, |cluster| is_primary(cluster, to)),
        );
    }

    assert!(
        gaps[0] < MINUTE / 10 && gaps[1] >= MINUTE / 4 && gaps[2] >= MINUTE,
        "{gaps:?}"
    );
}

#[test]
fn the_loss_covers_a_replica_that_is_linked_but_far_behind() {
    for leader_changes in [false, true] {
        let mut cluster = managed();
        cluster.redis.behind = 2 * MINUTE;
        cluster.run(Duration::from_secs(1));
        cluster.redis.dead.insert(GRA_1);
        if leader_changes {
            cluster.elect();
        }
        cluster.run_until("the replica", |cluster| is_primary(cluster, SBG_1));

        let loss = cluster.core.state.redis.moves.back().unwrap().loss.unwrap();
        assert!(
            (2 * MINUTE..2 * MINUTE + MINUTE / 4).contains(&loss.last.unwrap()),
            "{loss:?}"
        );
    }
}

#[test]
fn the_loss_is_unknown_without_evidence_of_the_replicas_progress() {
    let mut cluster = managed();
    cluster.redis.dead.insert(GRA_1);
    cluster
        .redis
        .known
        .get_mut(&SBG_1)
        .unwrap()
        .condition
        .progress = None;
    cluster.run_until("the replica", |cluster| is_primary(cluster, SBG_1));
    let loss = cluster.core.state.redis.moves.back().unwrap().loss.unwrap();
    assert_eq!(loss.to_string(), "an unknown number of writes");
}
