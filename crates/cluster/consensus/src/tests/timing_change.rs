//! Running nodes change their timing.

use super::harness::{Cluster, Node, timing, wait_for};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_model::{Profile, Timing};

async fn change(node: &Node, timing: Timing) {
    let mut instance = node.shared.instance.subscribe();
    node.set_timing(timing).unwrap();
    instance.changed().await.unwrap();
    assert_eq!(node.timing(), timing);
}

#[tokio::test(start_paused = true)]
async fn the_leader_stays_and_the_next_election_is_as_quick_as_the_new_timing() {
    let mut cluster = Cluster::start(3).await;
    let short = Timing::of(Profile::Lan);
    cluster.propose("before").await;
    let leader = cluster.leader().await;
    change(&leader, short).await;
    wait_for(&leader, "the former leader", |status| status.is_leader).await;
    for follower in cluster.others(leader.node().0) {
        change(&cluster.nodes[&follower], short).await;
    }
    cluster.propose("after").await;
    cluster.wait_applied_on_all("after").await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.leader().await.node(), leader.node());

    let stopped_at = Instant::now();
    cluster.stop(leader.node().0).await;
    cluster.leader().await;
    assert!(
        stopped_at.elapsed() < timing().election_max,
        "{:?}",
        stopped_at.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn an_impossible_timing_changes_nothing() {
    let cluster = Cluster::start(1).await;
    let node = cluster.leader().await;
    assert!(
        node.set_timing(Timing {
            election_min: timing().election_max,
            ..timing()
        })
        .is_err()
    );
    cluster.propose("still running").await;
    assert_eq!(node.timing(), timing());
}

#[tokio::test(start_paused = true)]
async fn voters_beyond_a_heartbeat_elect_a_leader_and_commit() {
    let round_trip = 2 * timing().heartbeat;
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await.node();
    for node in cluster.nodes.values() {
        node.set_round_trips((1..=3).map(|peer| (twinsite_model::NodeId(peer), round_trip)));
    }

    cluster.net.delay_answers(round_trip);
    cluster.stop(leader.0).await;
    cluster.propose("from afar").await;
    cluster.leader().await.read_index().await.unwrap();
}
