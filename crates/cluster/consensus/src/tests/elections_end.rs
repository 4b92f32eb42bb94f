//! An election ends, although votes are slow or a leader without a quorum is still heard.

use super::harness::{Cluster, proposal, timing};
use crate::ElectionBias;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_model::{NodeId, Profile, Timing};

#[tokio::test(start_paused = true)]
async fn voters_with_slow_disks_elect_a_leader_and_commit() {
    for size in [3, 5] {
        for slow_count in 1..size as usize {
            let mut cluster = Cluster::start(size).await;
            cluster.propose("before").await;
            cluster.wait_applied_on_all("before").await;
            let leader = cluster.leader().await.node().0;

            let order: Vec<_> = (1..=size).map(NodeId).collect();
            for node in cluster.nodes.values() {
                node.set_election_order(&order);
            }

            let slow = cluster.others(leader).into_iter().take(slow_count);
            let commit_time = timing().election_max * 3 / 4;
            *cluster.commit_times.lock() = slow.map(|node| (node, commit_time)).collect();
            cluster.stop(leader).await;

            let stopped_at = Instant::now();
            cluster.propose("after").await;
            let took = stopped_at.elapsed();
            assert!(
                took < 30 * timing().election_max,
                "{slow_count} of {size}: {took:?}"
            );
        }
    }
}

/// Without an order, and with the same timeouts, the two survivors split the first votes.
#[tokio::test(start_paused = true)]
async fn candidates_that_stand_at_the_same_time_drift_apart() {
    let mut cluster =
        Cluster::start_with(3, |options| options.bias = ElectionBias::Reluctant).await;
    cluster.propose("before").await;
    cluster.wait_applied_on_all("before").await;
    let leader = cluster.leader().await;
    let term = leader.status().borrow().term;

    cluster.stop(leader.node().0).await;

    let successor = cluster.leader().await;
    assert!(successor.status().borrow().term > term + 1, "no vote split");
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_lets_a_majority_elect_another() {
    let mut cluster = Cluster::start(5).await;
    cluster.propose("before").await;
    cluster.wait_applied_on_all("before").await;
    let leader = cluster.leader().await.node().0;
    let others = cluster.others(leader);

    // The leader keeps one of the three voters that are the only majority.
    cluster.stop(others[3]).await;
    cluster.net.cut(leader, &others[1..], true);

    let cut_at = Instant::now();
    cluster.leader_among(&others[..3]).await;
    let took = cut_at.elapsed();
    assert!(took < 4 * timing().election_max, "{took:?}");
}

/// Only one heartbeat is in flight, so the newest acknowledged one is up to two round trips old.
#[tokio::test(start_paused = true)]
async fn a_distant_leader_does_not_fall_silent() {
    let timing = Timing::of(Profile::Wan);

    for round_trip in [timing.round_trip_max(), timing.election_max * 3 / 4] {
        let cluster = Cluster::start_with(3, |options| {
            *options = options.with_timing(Timing::of(Profile::Wan));
        })
        .await;
        let leader = cluster.leader().await;
        let term = leader.status().borrow().term;

        for node in cluster.nodes.values() {
            node.set_round_trips((1..=3).map(|peer| (NodeId(peer), round_trip)));
        }
        cluster.net.delay_answers(round_trip);
        sleep(100 * timing.election_max).await;

        assert_eq!(leader.status().borrow().term, term, "{round_trip:?}");
    }
}

/// The owner's last grant may be older than the fault by one interval of its renewals.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_links_turn_slow_is_replaced_before_a_lease_ends() {
    let timing = Timing::of(Profile::Region);
    let usual_round_trip = Duration::from_millis(10);

    for round_trip in (100..=1_200).step_by(50).map(Duration::from_millis) {
        let cluster = Cluster::start_with(3, |options| {
            *options = options.with_timing(Timing::of(Profile::Region));
        })
        .await;
        cluster.propose("before").await;
        cluster.wait_applied_on_all("before").await;

        for (id, node) in &cluster.nodes {
            cluster.net.set_distance(*id, usual_round_trip / 4);
            node.set_round_trips((1..=3).map(|peer| (NodeId(peer), usual_round_trip)));
            node.set_election_order(&[1, 2, 3].map(NodeId));
        }
        let leader = cluster.leader().await.node().0;

        cluster.net.set_distance(leader, round_trip / 2);
        let slowed_at = Instant::now();
        cluster.leader_among(&cluster.others(leader)).await;

        let took = slowed_at.elapsed();
        assert!(
            took < timing.renewal_delay_max(),
            "{round_trip:?}: {took:?}"
        );
    }
}

/// The successor is unreachable or lacks an entry, so that only the leader can go on.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_nomination_has_failed_still_leads() {
    let mut cluster = Cluster::start(3).await;
    for node in cluster.nodes.values() {
        node.set_election_order(&[1, 2, 3].map(NodeId));
    }
    let leader = cluster.leader().await;
    let [successor, third] = cluster.others(leader.node().0).try_into().unwrap();

    cluster.net.cut(successor, &[leader.node().0], true);
    leader.propose(&proposal("missed")).await.unwrap();
    cluster.stop(third).await;
    sleep(2 * timing().election_max).await;
    cluster.net.cut(successor, &[leader.node().0], false);

    cluster.propose("after").await;
    cluster.wait_applied_on_all("missed").await;
}
