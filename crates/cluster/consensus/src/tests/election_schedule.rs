//! Tests of the election schedule.

use super::harness::{Cluster, DEADLINE, MessageKind, wait_for};
use std::time::Duration;
use twinsite_model::NodeId;

/// Sets this election order on each of the listed nodes.
fn set_order(cluster: &Cluster, order: &[u64]) {
    let nodes: Vec<_> = order.iter().copied().map(NodeId).collect();
    for node in order {
        cluster.nodes[node].set_election_order(&nodes);
    }
}

/// Lets all nodes catch up, then returns the leader and the other nodes in election order. Catching
/// up matters, because a voter rejects a candidate with a shorter log.
async fn leader_and_followers(cluster: &Cluster) -> (u64, Vec<u64>) {
    cluster.propose("before").await;
    cluster.wait_applied_on_all("before").await;
    let leader = cluster.leader().await.node().0;
    let others = cluster.others(leader);
    set_order(cluster, &others);
    (leader, others)
}

/// When a leader dies, the first node in the order succeeds it, long before openraft's own timer
/// would expire.
#[tokio::test(start_paused = true)]
async fn nodes_stand_for_election_in_turn() {
    let mut cluster = Cluster::start(5).await;
    for round in 0..6 {
        // Let all nodes catch up, because a voter rejects a candidate with a shorter log.
        let request = format!("round {round}");
        cluster.propose(&request).await;
        cluster.wait_applied_on_all(&request).await;

        let leader = cluster.leader().await.node().0;
        let mut others = cluster.others(leader);

        // Use a different order each time, so that no other preference can explain the result.
        others.rotate_left(round % 4);
        set_order(&cluster, &others);
        cluster.stop(leader).await;

        let next = cluster.leader().await.node().0;
        assert_eq!(next, others[0], "round {round}: {others:?}");
        cluster.boot(leader).await;
    }
}

/// A leader whose first heartbeats are slow is not deposed by the next node in the order, which
/// voted for it.
#[tokio::test(start_paused = true)]
async fn a_voter_waits_for_the_new_leaders_first_heartbeat() {
    const HEARTBEAT: Duration = Duration::from_millis(300);
    const ELECTION_MAX: Duration = Duration::from_millis(1_200);

    let cluster = Cluster::start_with(5, |options| {
        options.timing.heartbeat = HEARTBEAT;
        options.timing.election_min = Duration::from_millis(800);
        options.timing.election_max = ELECTION_MAX;
    })
    .await;
    let (leader, others) = leader_and_followers(&cluster).await;
    let slow = |slow| {
        [MessageKind::Heartbeat, MessageKind::Append].map(|kind| cluster.net.block(kind, slow))
    };
    slow(true);
    cluster.net.detach(leader);

    let elected = &cluster.nodes[&others[0]];
    wait_for(elected, "leading", |status| status.is_leader).await;
    let term = elected.status().borrow().term;

    // Isolate the new leader for as long as three positions in the order lie apart.
    cluster.net.cut(others[0], &others[1..], true);
    tokio::time::sleep(HEARTBEAT * 3 / 2).await;
    slow(false);
    cluster.net.cut(others[0], &others[1..], false);
    tokio::time::sleep(2 * ELECTION_MAX).await;

    let status = elected.status().borrow().clone();
    assert!(
        status.is_leader && status.term == term,
        "elected in term {term}, and now: {status:?}"
    );
}

/// A candidate may be rejected because others received a later heartbeat. It retries long before
/// openraft's own timer would expire.
#[tokio::test(start_paused = true)]
async fn a_rejected_candidate_retries() {
    const ELECTION_MIN: Duration = Duration::from_millis(1_900);

    let cluster = Cluster::start_with(3, |options| {
        options.timing.heartbeat = Duration::from_millis(100);
        options.timing.election_min = ELECTION_MIN;
        options.timing.election_max = Duration::from_millis(2_000);
    })
    .await;
    let (leader, others) = leader_and_followers(&cluster).await;
    cluster.net.sent();
    cluster.net.block(MessageKind::PreVote, true);

    // Cut both directions, because a leader that receives no responses would still send heartbeats.
    cluster.net.cut(leader, &others, true);
    let wait_for_pre_vote = async || {
        let deadline = tokio::time::Instant::now() + DEADLINE;
        while !cluster
            .net
            .sent()
            .contains(&(others[0], others[1], MessageKind::PreVote))
        {
            assert!(tokio::time::Instant::now() < deadline, "it never asked");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::Instant::now()
    };

    let first = wait_for_pre_vote().await;
    let second = wait_for_pre_vote().await;
    assert!(
        second - first < ELECTION_MIN / 2,
        "again after {:?}",
        second - first
    );
    cluster.net.block(MessageKind::PreVote, false);
    cluster.leader_among(&others).await;
}
