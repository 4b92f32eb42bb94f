//! Only messages sent after a read was requested can confirm that read.

use super::harness::{Cluster, DEADLINE, MessageKind, Node};
use crate::ReadError;
use std::time::Duration;

/// Makes heartbeats rare enough that a held response does not time out.
fn rare_heartbeats(options: &mut crate::RaftOptions) {
    options.timing.heartbeat = Duration::from_secs(1);
    options.timing.election_min = Duration::from_millis(2_500);
    options.timing.election_max = Duration::from_secs(3);
    options.read_timeout = Duration::from_millis(500);
}

/// openraft stamps a heartbeat when it is sent and compares with `>` (`SendStamp`,
/// `handle_get_linearizer`, `PendingReadQueue::drain_satisfied` in 0.10.2). The response to a
/// heartbeat sent before the read must not confirm the read, even if it arrives later.
#[tokio::test(start_paused = true)]
async fn an_answer_to_an_earlier_heartbeat_does_not_answer_a_later_read() {
    let cluster = Cluster::start_with(3, rare_heartbeats).await;
    cluster.propose("ready").await;
    let leader = cluster.leader().await;

    // A periodic heartbeat may be sent just before the early read. Its responses are then the held
    // ones, and correctly confirm neither read. One success is therefore enough; the late read must
    // fail every time.
    for _ in 0..20 {
        if early_is_answered_and_late_is_not(&cluster, &leader).await {
            assert!(leader.read_index().await.is_ok());
            return;
        }
    }
    panic!("held answers never answered the read that was asked before their heartbeats");
}

/// Starts one read, holds the responses to its heartbeats, starts another read, and releases the
/// responses.
async fn early_is_answered_and_late_is_not(cluster: &Cluster, leader: &Node) -> bool {
    // Heartbeats are delivered, but their responses are held.
    cluster.net.hold_answers.send_replace(true);
    let before = *cluster.net.held.borrow();
    let early = tokio::spawn({
        let leader = leader.clone();
        async move { leader.read_index().await }
    });
    let mut held = cluster.net.held.subscribe();
    tokio::time::timeout(DEADLINE, held.wait_for(|held| *held >= before + 2))
        .await
        .unwrap()
        .unwrap();

    // Drop every *new* heartbeat, so that only the held responses can arrive.
    cluster.net.block(MessageKind::Heartbeat, true);
    // Entries for a lagging follower would also confirm the leader.
    cluster.net.block(MessageKind::Append, true);
    let mut late = std::pin::pin!(leader.read_index());
    assert!(futures_util::poll!(late.as_mut()).is_pending());
    // The Raft core handles requests in order, so it has received the late read once this call
    // returns.
    leader.raft().with_raft_state(|_| ()).await.unwrap();
    cluster.net.hold_answers.send_replace(false);

    let early = tokio::time::timeout(DEADLINE, early)
        .await
        .unwrap()
        .unwrap();
    let late = tokio::time::timeout(DEADLINE, late).await.unwrap();
    assert_eq!(
        late,
        Err(ReadError::NoQuorum),
        "no heartbeat that followed the read was answered"
    );
    cluster.net.block(MessageKind::Heartbeat, false);
    cluster.net.block(MessageKind::Append, false);
    early.is_ok()
}

#[tokio::test(start_paused = true)]
async fn every_read_sends_heartbeats_of_its_own() {
    let cluster = Cluster::start_with(3, rare_heartbeats).await;
    cluster.propose("ready").await;
    let leader = cluster.leader().await;
    for _ in 0..5 {
        cluster.net.sent();
        leader.read_index().await.unwrap();
        let sent = cluster.net.sent();
        let beats = sent
            .iter()
            .filter(|(from, _, kind)| *from == leader.node().0 && *kind == MessageKind::Heartbeat);
        assert!(beats.count() >= 1, "{sent:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_reads_share_heartbeats() {
    let cluster = Cluster::start_with(3, rare_heartbeats).await;
    cluster.propose("ready").await;
    let leader = cluster.leader().await;
    cluster.net.sent();

    let reads: Vec<_> = (0..200)
        .map(|_| {
            let leader = leader.clone();
            tokio::spawn(async move { leader.read_index().await })
        })
        .collect();
    for read in reads {
        read.await.unwrap().unwrap();
    }

    let beats = cluster
        .net
        .sent()
        .iter()
        .filter(|(_, _, kind)| *kind == MessageKind::Heartbeat)
        .count();
    assert!(beats < 400, "{beats} heartbeats for 200 reads by 2 peers");
}
