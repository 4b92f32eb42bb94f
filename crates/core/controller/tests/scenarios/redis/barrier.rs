//! Synchronous replication, when writes wait for a replica or an endpoint ignores it.

use super::impaired::{apart, is_primary};
use super::{managed, mode};
use crate::cluster::{Cluster, GRA_1, SBG_1};
use std::time::Duration;
use twinsite_model::{RedisBarrier, RedisMode};

const MINUTE: Duration = Duration::from_secs(60);

fn barrier(cluster: &Cluster) -> Option<&RedisBarrier> {
    cluster.core.state.redis.usable()?.barrier.as_ref()
}

fn has_candidate(cluster: &Cluster) -> bool {
    barrier(cluster).is_some() && mode(cluster) == Some(RedisMode::Paired)
}

fn synchronous(mut cluster: Cluster) -> Cluster {
    cluster.redis.is_synchronous = true;
    cluster.run_until("a candidate", has_candidate);
    cluster.run(MINUTE / 6);
    cluster
}

#[test]
fn an_old_endpoint_that_starts_later_ends_the_barrier() {
    let mut cluster = synchronous(managed());
    cluster.redis.old_endpoints.insert(SBG_1);
    cluster.run(Duration::from_secs(1));
    assert_eq!(barrier(&cluster), None);

    cluster.redis.old_endpoints.clear();
    cluster.run_until("a candidate", has_candidate);
}

#[test]
fn a_replica_does_not_join_while_an_endpoint_reaches_only_the_primary() {
    let mut cluster = synchronous(managed());
    cluster.redis.unreached.insert((GRA_1, SBG_1));
    cluster.redis.stalls.insert((GRA_1, SBG_1));
    cluster.run(Duration::from_secs(1));

    let alone = barrier(&cluster).cloned().unwrap();
    assert!(alone.replicas.is_empty());
    cluster.run(MINUTE);
    assert_eq!(barrier(&cluster), Some(&alone));

    cluster.redis.unreached.clear();
    cluster.redis.stalls.clear();
    cluster.run_until("a candidate", has_candidate);
}

/// The probes pass, as when an ACL forbids only the subscription.
#[test]
fn a_replica_that_stalls_after_each_join_is_tried_ever_more_rarely() {
    let mut cluster = synchronous(managed());
    cluster.redis.stalls.insert((GRA_1, SBG_1));
    cluster.run(MINUTE);

    // The pauses have been 1, 2, 4, 8 and 16 s.
    let failed_joins = barrier(&cluster).unwrap().failed_joins;
    assert!((5..=6).contains(&failed_joins), "{failed_joins}");
}

#[test]
fn waiting_writes_beyond_a_cut_bring_the_primary_to_an_idle_owner() {
    let mut cluster = synchronous(apart());
    cluster.redis.idle_endpoints = true;
    cluster
        .redis
        .unreached
        .extend([(GRA_1, SBG_1), (SBG_1, GRA_1)]);
    cluster.redis.stalls.insert((SBG_1, GRA_1));

    cluster.run_until("the takeover", |cluster| is_primary(cluster, GRA_1));
    assert_eq!(cluster.core.state.redis.moves.back().unwrap().loss, None);
}

#[test]
fn a_leader_that_awaits_the_owner_keeps_the_candidate_at_its_site() {
    let mut cluster = synchronous(apart());
    cluster
        .redis
        .unreached
        .extend([(GRA_1, SBG_1), (SBG_1, GRA_1)]);
    cluster.redis.stalls.insert((SBG_1, GRA_1));
    let late = cluster.now + Duration::from_millis(100);
    cluster.reports_from.insert(GRA_1, late);
    cluster.elect();

    cluster.run_until("the takeover", |cluster| is_primary(cluster, GRA_1));
    assert_eq!(cluster.core.state.redis.moves.back().unwrap().loss, None);
}
