//! Membership tests: joining, promotion, removal and address changes.

use super::harness::{Cluster, DEADLINE, Node, cluster_name, proposal, wait_for, wait_for_request};
use crate::{MemberRole, MembershipError, MessageRejection, pb};
use std::collections::BTreeMap;
use std::sync::Arc;
use twinsite_model::{Command, NodeId, Proposal};

async fn retry<F, Fut>(mut change: F) -> Result<(), MembershipError>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<(), MembershipError>>,
{
    let trying = async {
        loop {
            match change().await {
                Err(error) if error.retryable() => {
                    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                }
                other => return other,
            }
        }
    };
    tokio::time::timeout(DEADLINE, trying)
        .await
        .expect("no change in time")
}

/// Starts three voters and a learner. Returns the cluster and its leader.
async fn with_a_learner() -> (Cluster, Node) {
    let mut cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    cluster.boot(4).await;
    let leader = cluster.leader_among(&[1, 2, 3]).await;
    retry(|| leader.add_learner(NodeId(4), "node-4"))
        .await
        .unwrap();
    wait_for_request(&cluster.nodes[&4], "before").await;
    (cluster, leader)
}

#[tokio::test(start_paused = true)]
async fn a_node_is_added_promoted_and_permanently_removed() {
    let (cluster, leader) = with_a_learner().await;
    let role =
        |status: &crate::RaftStatus| status.members.get(&NodeId(4)).map(|member| member.role);
    assert_eq!(role(&leader.status().borrow()), Some(MemberRole::Learner));
    assert_eq!(
        leader.add_learner(NodeId(4), "node-4").await,
        Err(MembershipError::AlreadyMember(NodeId(4)))
    );

    retry(|| leader.promote(NodeId(4))).await.unwrap();
    wait_for(&leader, "four voters", |status| {
        status.voters().count() == 4 && !status.is_changing
    })
    .await;
    retry(|| leader.remove(NodeId(4))).await.unwrap();
    wait_for(&leader, "three members", |status| status.members.len() == 3).await;
    assert_eq!(
        leader.add_learner(NodeId(4), "node-4").await,
        Err(MembershipError::Retired(NodeId(4)))
    );
    assert_eq!(
        leader.promote(NodeId(9)).await,
        Err(MembershipError::NotMember(NodeId(9)))
    );
    cluster.propose_among("after", &[1, 2, 3]).await;
}

/// The removed voter may be needed for a quorum, and may have the newest log. If it were refused
/// immediately, the others could wait for it indefinitely.
#[tokio::test(start_paused = true)]
async fn a_retired_voter_participates_until_the_membership_changes() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let spec =
        twinsite_model::spec::from_toml(include_str!("../../../../../deploy/example/cluster.toml"))
            .unwrap();
    let retired = leader.node();
    let format = twinsite_model::Format::NEWEST;
    for (request, command) in [
        ("format", Command::RaiseFormat { format }),
        (
            "spec",
            Command::ApplySpec {
                spec: Arc::new(spec),
            },
        ),
        ("removal", Command::RetireNode { node: retired }),
    ] {
        let applied = leader
            .propose(&Proposal {
                command,
                ..proposal(request)
            })
            .await
            .unwrap();
        assert!(applied.result.is_ok(), "{applied:?}");
    }
    cluster.wait_applied_on_all("removal").await;
    assert!(cluster.nodes.values().all(|node| node.is_retired(retired)));
    let term = leader.status().borrow().term;
    leader.read_index().await.unwrap();
    leader.propose(&proposal("after")).await.unwrap();
    assert_eq!(
        leader.status().borrow().term,
        term,
        "the others went on without it"
    );

    // After the membership change, the node is rejected.
    let other = cluster.others(retired.0)[0];
    leader.transfer_leadership(NodeId(other)).await.unwrap();
    let next = cluster.leader_among(&cluster.others(retired.0)).await;
    retry(|| next.remove(retired)).await.unwrap();
    let header = pb::Header {
        cluster: cluster_name().to_string(),
        protocol: 1,
        generation: 1,
        from: retired.0,
        to: next.node().0,
        disk: 1000 + retired.0,
        history: Some(crate::LogHistory::Empty.to_wire(false)),
        ..pb::Header::default()
    };
    assert_eq!(
        next.inbound().admit(Some(&header)),
        Err(MessageRejection::Retired(retired))
    );
    cluster.stop(retired.0).await;
    cluster.propose("at last").await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_id_stays_removed_through_snapshot_and_restart() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let gone = (1..=3).find(|node| *node != leader.node().0).unwrap();
    retry(|| leader.remove(NodeId(gone))).await.unwrap();
    cluster.stop(gone).await;
    cluster.propose("after").await;
    leader.trigger_snapshot().await.unwrap();
    wait_for(&leader, "a snapshot", |status| status.snapshot.is_some()).await;

    let id = leader.node().0;
    cluster.stop(id).await;
    cluster.boot(id).await;
    cluster.propose("again").await;

    let leader = cluster.leader().await;
    let refused = leader.add_learner(NodeId(gone), "anywhere").await;
    assert_eq!(refused, Err(MembershipError::Retired(NodeId(gone))));
}

#[tokio::test(start_paused = true)]
async fn only_a_member_initialises_the_cluster_and_only_once() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[&1];
    let others = BTreeMap::from([(NodeId(2), "node-2".to_owned())]);
    assert_eq!(
        node.initialize(&others).await,
        Err(MembershipError::NotAmongMembers)
    );

    let again = BTreeMap::from([(NodeId(1), "node-1".to_owned())]);
    assert_eq!(
        node.initialize(&again).await,
        Err(MembershipError::AlreadyInitialised)
    );
    assert_eq!(
        node.remove(NodeId(1)).await,
        Err(MembershipError::LastVoter)
    );
}

#[tokio::test(start_paused = true)]
async fn an_address_can_change() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    retry(|| leader.change_address(NodeId(2), "elsewhere-2"))
        .await
        .unwrap();
    wait_for(&cluster.nodes[&3], "the address", |status| {
        status
            .members
            .get(&NodeId(2))
            .is_some_and(|member| member.address == "elsewhere-2")
    })
    .await;
    cluster.propose("after").await;
    cluster.wait_applied_on_all("after").await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_missed_too_much_gets_a_snapshot() {
    let mut cluster = Cluster::start_with(3, |options| {
        options.snapshot_after = 20;
        options.keep_after_snapshot = 5;
    })
    .await;
    let leader = cluster.leader().await;
    let behind = (1..=3).find(|node| *node != leader.node().0).unwrap();
    cluster.stop(behind).await;
    for request in 0..100 {
        cluster.propose(&format!("r{request}")).await;
    }

    let leader = cluster.leader().await;
    wait_for(&leader, "a purged log", |status| {
        status.purged.is_some_and(|purged| purged.0 > 50)
    })
    .await;
    cluster.net.sent();

    let node = cluster.boot(behind).await;
    let (_, mut changes) = node.subscribe();
    wait_for_request(&node, "r99").await;
    let change = tokio::time::timeout(DEADLINE, changes.next())
        .await
        .unwrap()
        .unwrap();
    assert!(
        change.skipped && change.events.is_empty(),
        "a snapshot skips revisions and reports that"
    );

    let snapshots = cluster
        .net
        .sent()
        .iter()
        .filter(|(_, _, kind)| *kind == super::harness::MessageKind::Snapshot)
        .count();
    assert!(snapshots > 0);
    assert_eq!(node.state(), leader.state());
}

/// An older leader took two steps for a change. If it ended in between, the configuration stays
/// joint.
#[tokio::test(start_paused = true)]
async fn a_change_that_was_left_half_done_can_be_finished() {
    let (cluster, leader) = with_a_learner().await;
    retry(|| leader.begin_joint_promotion(NodeId(4)))
        .await
        .unwrap();
    cluster.propose("between").await;
    assert!(
        leader.status().borrow().is_changing,
        "no node takes the second step unasked"
    );

    retry(|| leader.finish_change()).await.unwrap();
    wait_for(&leader, "four voters", |status| {
        status.voters().count() == 4 && !status.is_changing
    })
    .await;
    cluster.propose("after").await;
}
