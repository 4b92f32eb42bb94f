//! Cluster behaviour: elections, commits, subscriptions and failures.

use super::harness::{
    Cluster, DEADLINE, Net, Node, options, proposal, timing, try_propose, wait_for,
    wait_for_request,
};
use crate::disk::{Disk, MemoryDisk};
use crate::{ProposeError, ReadError, SubscriptionEnd, WaitError};
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::{Effect, NodeId};

#[tokio::test(start_paused = true)]
async fn three_nodes_commit_and_notify_subscribers_in_order() {
    let cluster = Cluster::start(3).await;
    let (state, mut changes) = cluster.nodes[&2].subscribe();
    let first = cluster.propose("one").await;
    let second = cluster.propose("two").await;
    assert_eq!(first.result, Ok(Effect::Done));
    assert!(second.revision > first.revision);

    for expected in [&first, &second] {
        let change = tokio::time::timeout(DEADLINE, changes.next())
            .await
            .unwrap()
            .unwrap();
        assert!(change.revision > state.revision);
        assert_eq!(
            (change.revision, &change.events),
            (expected.revision, &expected.events)
        );
        assert_eq!(change.state.revision, expected.revision);
    }
    cluster.wait_applied_on_all("two").await;
    assert_eq!(cluster.nodes[&1].state(), cluster.nodes[&3].state());
}

#[tokio::test(start_paused = true)]
async fn a_repeated_request_is_recognised() {
    let cluster = Cluster::start(3).await;
    let first = cluster.propose("same").await;
    let second = cluster.propose("same").await;
    assert_eq!(second.result, Ok(Effect::Repeated(first.revision)));
}

#[tokio::test(start_paused = true)]
async fn a_follower_names_the_leader() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await.node();
    let follower = cluster
        .nodes
        .values()
        .find(|node| node.node() != leader)
        .unwrap();
    wait_for(follower, "a known leader", |status| {
        status.leader == Some(leader)
    })
    .await;

    let refused = try_propose(follower, "x").await.unwrap_err();
    assert_eq!(
        refused,
        ProposeError::NotLeader {
            leader: Some(leader)
        }
    );
    assert!(refused.certainly_not_done());
    assert_eq!(
        follower.read_index().await,
        Err(ReadError::NotLeader {
            leader: Some(leader)
        })
    );
}

#[tokio::test(start_paused = true)]
async fn the_death_of_the_leader_loses_nothing_acknowledged() {
    let mut cluster = Cluster::start(3).await;
    for round in 0..3 {
        let request = format!("before-{round}");
        cluster.propose(&request).await;
        let leader = cluster.leader().await.node().0;
        cluster.stop(leader).await;
        cluster.propose(&format!("after-{round}")).await;
        cluster.boot(leader).await;
        cluster.wait_applied_on_all(&request).await;
        cluster.wait_applied_on_all(&format!("after-{round}")).await;
    }
}

/// A node that is not ready never becomes leader, even as the only voter.
#[tokio::test(start_paused = true)]
async fn a_prepared_node_participates_only_when_ready() {
    let net = Net::new();
    let disk = Arc::new(MemoryDisk::new(1));
    let first = Node::start(options(1), Arc::clone(&disk) as Arc<dyn Disk>, net.end(1))
        .await
        .unwrap();
    wait_for(&first, "taking part", |status| status.started).await;
    first
        .initialize(&[(NodeId(1), "node-1".to_owned())].into())
        .await
        .unwrap();
    wait_for(&first, "leading", |status| status.is_leader).await;
    first.shutdown().await;

    let second = Node::prepare(options(1), disk, net.end(1)).await.unwrap();
    tokio::time::sleep(4 * timing().election_max).await;
    assert!(!second.status().borrow().started);
    assert_eq!(
        second.read_index().await,
        Err(ReadError::NotLeader { leader: None })
    );
    second.set_ready();
    wait_for(&second, "leading", |status| status.is_leader).await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_all_nodes_keeps_acknowledged_commands() {
    let mut cluster = Cluster::start(3).await;
    for request in 0..20 {
        cluster.propose(&format!("r{request}")).await;
    }

    let before = cluster.leader().await.state();
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        cluster.boot(node).await;
    }
    cluster.propose("after").await;
    for request in 0..20 {
        cluster.wait_applied_on_all(&format!("r{request}")).await;
    }
    assert!(cluster.leader().await.state().revision > before.revision);
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_answers_no_read_and_commits_nothing() {
    let cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != old.node().0).collect();
    cluster.net.cut(old.node().0, &others, true);
    assert_eq!(old.read_index().await, Err(ReadError::NoQuorum));

    cluster.propose_among("new", &others).await;
    // The old leader still believes it leads long after its successor's election, so no decision
    // may depend on the flag.
    let refused = old.read_index().await.unwrap_err();
    assert_eq!(
        refused,
        ReadError::NoQuorum,
        "is_leader: {}",
        old.status().borrow().is_leader
    );

    let refused = try_propose(&old, "lost").await.unwrap_err();
    assert_eq!(refused, ProposeError::LeaseNotYetHeld);
    cluster.net.cut(old.node().0, &others, false);
    wait_for_request(&old, "new").await;
    assert!(!super::harness::has_applied(&old, "lost"));
}

#[tokio::test(start_paused = true)]
async fn a_command_caught_in_a_change_of_leader_has_an_unknown_outcome() {
    let cluster = Cluster::start(3).await;
    cluster.propose("ready").await;
    let old = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != old.node().0).collect();
    cluster.net.cut(old.node().0, &others, true);

    // The lease is still valid, so the command enters the old leader's log but is never replicated.
    let caught = tokio::spawn({
        let old = old.clone();
        async move { try_propose(&old, "caught").await }
    });
    cluster.propose_among("winner", &others).await;
    cluster.net.cut(old.node().0, &others, false);

    let outcome = tokio::time::timeout(DEADLINE, caught)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(outcome.unwrap_err(), ProposeError::OutcomeUnknown);
}

#[tokio::test(start_paused = true)]
async fn a_read_index_covers_earlier_acknowledged_writes() {
    let cluster = Cluster::start(3).await;
    let applied = cluster.propose("written").await;
    let leader = cluster.leader().await;
    let index = leader.read_index().await.unwrap();
    assert!(index.0 >= applied.revision.0);

    for node in cluster.nodes.values() {
        node.wait_applied(index, DEADLINE).await.unwrap();
        assert!(node.state().revision >= applied.revision);
    }

    let never = crate::LogIndex(index.0 + 1_000);
    let waited = leader.wait_applied(never, Duration::from_millis(20)).await;
    assert_eq!(waited, Err(WaitError::TimedOut));
}

#[tokio::test(start_paused = true)]
async fn a_lagging_subscriber_gets_an_error_and_can_resubscribe() {
    let cluster = Cluster::start_with(1, |options| options.subscription_capacity = 4).await;
    let (_, mut changes) = cluster.nodes[&1].subscribe();
    for request in 0..10 {
        cluster.propose(&format!("r{request}")).await;
    }

    let SubscriptionEnd::Lagged(lagged) = changes.next().await.unwrap_err() else {
        panic!("not lagged")
    };

    assert_eq!(lagged.missed, 6);
    let (state, mut changes) = cluster.nodes[&1].subscribe();
    assert!(super::harness::has_applied(&cluster.nodes[&1], "r9"));

    let applied = cluster.propose("next").await;
    let change = changes.next().await.unwrap();
    assert_eq!(change.revision, applied.revision);
    assert!(change.revision > state.revision);
}

#[tokio::test(start_paused = true)]
async fn leadership_transfers_to_the_chosen_node() {
    let cluster = Cluster::start(3).await;
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let to = NodeId(leader.node().0 % 3 + 1);
        leader.transfer_leadership(to).await.unwrap();
        let now = cluster.leader().await;
        assert_eq!(now.node(), to);
        cluster.propose(&format!("under-{to}")).await;
    }
}

// On a single thread, the first proposal cannot finish before the second is made.
#[tokio::test(start_paused = true)]
async fn excess_proposals_are_rejected_without_affecting_others() {
    let cluster = Cluster::start_with(1, |options| options.proposals_max = 1).await;
    let node = &cluster.nodes[&1];
    let (first, second) = tokio::join!(async { node.propose(&proposal("first")).await }, async {
        node.propose(&proposal("second")).await
    },);
    assert!(first.is_ok());
    assert_eq!(second, Err(ProposeError::Busy));
}

#[tokio::test(start_paused = true)]
async fn a_decision_of_an_earlier_term_is_refused_even_by_the_same_leader() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let term = leader.status().borrow().term;
    leader
        .propose_in_term(term, &proposal("in-its-term"))
        .await
        .unwrap();

    let other = NodeId(leader.node().0 % 3 + 1);
    leader.transfer_leadership(other).await.unwrap();
    let between = cluster.leader().await;
    assert_eq!(between.node(), other);

    between.transfer_leadership(leader.node()).await.unwrap();
    assert_eq!(cluster.leader().await.node(), leader.node());
    let late = leader.propose_in_term(term, &proposal("late")).await;
    assert!(
        matches!(late, Err(ProposeError::NotLeader { .. })),
        "{late:?}"
    );
    assert!(!super::harness::has_applied(&leader, "late"));
}

/// Twenty entries are far fewer than a snapshot needs, but together they exceed the size limit of
/// the log.
#[tokio::test(start_paused = true)]
async fn a_log_of_large_entries_is_replaced_by_a_snapshot() {
    let mut cluster = Cluster::start_with(3, |options| options.snapshot_after = 1_000).await;
    let absent = cluster.others(cluster.leader().await.node().0)[0];
    cluster.stop(absent).await;
    for number in 0..20 {
        let mut large = proposal(&format!("large-{number}"));
        let reason = "x".repeat(crate::log_limit::LOG_BYTES_MAX / 16);
        large.command = twinsite_model::Command::Pause {
            until: large.at.plus(DEADLINE),
            reason,
        };
        while let Err(error) = cluster.leader().await.propose(&large).await {
            assert!(error.retryable(), "{error}");
        }
    }

    for node in cluster.nodes.values() {
        wait_for(node, "a purged log", |status| {
            status.purged.is_some_and(|index| index.0 >= 16)
        })
        .await;
    }
    wait_for_request(&cluster.boot(absent).await, "large-19").await;
}
