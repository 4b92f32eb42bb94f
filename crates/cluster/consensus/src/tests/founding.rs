//! A founder that has lost its disk, and nodes of different foundings. Node 1 is the founder of
//! voters 1 to 3.

use super::harness::{Cluster, DEADLINE, Node, has_applied, timing, wait_for_request};
use crate::disk::{self, Disk, DiskWrite, MemoryDisk};
use crate::{
    FoundingPlan, LogHistory, MessageRejection, PeerConflict, RaftOptions, RaftStartError,
    RaftStopReason, recover_disk, without_history,
};
use std::collections::{BTreeMap, BTreeSet};
use twinsite_model::{Generation, NodeId};

fn plan() -> FoundingPlan {
    let voters = (1..=3)
        .map(|node| (NodeId(node), format!("node-{node}")))
        .collect();
    FoundingPlan {
        voters,
        others: BTreeMap::new(),
        needs_all_voters: false,
    }
}

fn first_founds(options: &mut RaftOptions) {
    options.founding = (options.node == NodeId(1)).then(plan);
}

/// Nodes 1 and 2 found the cluster and commit `old`. Node 1 then loses its disk. Node 3 has never
/// run.
async fn founder_without_disk() -> Cluster {
    let mut cluster = Cluster::without_nodes(first_founds);
    cluster.boot(1).await;
    cluster.boot(2).await;
    cluster.propose("old").await;
    cluster.wait_applied_on_all("old").await;
    cluster.stop(1).await;
    cluster.disks.insert(1, MemoryDisk::new(9_999));
    cluster
}

/// Nodes 1 and 3 found the cluster again and commit `new`, while node 2 is down.
async fn found_again(cluster: &mut Cluster) {
    cluster.stop(2).await;
    cluster.boot(1).await;
    cluster.boot(3).await;
    cluster.propose("new").await;
}

/// Turns the data of a stopped node into that of a program that records no founding.
async fn remove_history(disk: &MemoryDisk) {
    let peers = without_history(&disk.load().unwrap().peers.unwrap());
    disk::write(disk, vec![DiskWrite::Peers(peers)])
        .await
        .unwrap();
}

async fn wait_for_conflict(node: &Node, peer: u64, conflict: PeerConflict) {
    let found = async {
        while node.peer_conflicts() != [(NodeId(peer), conflict)].into() {
            tokio::time::sleep(timing().heartbeat).await;
        }
    };
    tokio::time::timeout(DEADLINE, found)
        .await
        .expect("the conflict is not recorded");
}

async fn stop_reason(node: &Node) -> RaftStopReason {
    tokio::time::timeout(DEADLINE, node.stopped())
        .await
        .expect("the node continues")
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_a_peer_knows_with_another_disk_stops_permanently() {
    let mut cluster = founder_without_disk().await;
    let founder = cluster.launch(1).await.unwrap();
    let reason = RaftStopReason::LostDisk { peer: NodeId(2) };
    assert_eq!(stop_reason(&founder).await, reason);

    wait_for_conflict(&cluster.nodes[&2], 1, PeerConflict::OtherDisk).await;
    cluster.stop(1).await;
    assert_eq!(
        cluster.launch(1).await.err(),
        Some(RaftStartError::Stopped(reason))
    );
    let third = cluster.boot(3).await;
    wait_for_request(&third, "old").await;
}

#[tokio::test(start_paused = true)]
async fn a_founder_waits_for_a_majority() {
    let mut cluster = founder_without_disk().await;
    cluster.net.cut(1, &[2], true);
    let founder = cluster.boot(1).await;
    tokio::time::sleep(4 * timing().election_max).await;
    assert_eq!(founder.history(), LogHistory::Empty);
    cluster.net.cut(1, &[2], false);
    assert_eq!(
        stop_reason(&founder).await,
        RaftStopReason::LostDisk { peer: NodeId(2) }
    );
}

#[tokio::test(start_paused = true)]
async fn a_founder_joins_the_history_of_a_peer_that_never_met_it() {
    let mut cluster = Cluster::without_nodes(first_founds);
    let second = cluster.boot(2).await;
    second
        .initialize(&[(NodeId(2), "node-2".to_owned())].into())
        .await
        .unwrap();
    cluster.propose("old").await;
    cluster.boot(3).await;

    let founder = cluster.boot(1).await;
    tokio::time::sleep(4 * timing().election_max).await;
    assert_eq!(founder.status().borrow().last_log, None);
    second.add_learner(NodeId(1), "node-1").await.unwrap();
    wait_for_request(&founder, "old").await;
}

#[tokio::test(start_paused = true)]
async fn a_second_history_never_mixes_and_the_minority_stops() {
    for is_unnamed in [false, true] {
        let mut cluster = founder_without_disk().await;
        found_again(&mut cluster).await;
        if is_unnamed {
            remove_history(&cluster.disks[&2]).await;
        }
        // Node 3 has never met node 2, so only the founding separates them.
        cluster.net.cut(1, &[2, 3], true);
        let second = cluster.launch(2).await.unwrap();
        tokio::time::sleep(4 * timing().election_max).await;
        assert!(
            second.read_index().await.is_err() && cluster.nodes[&3].read_index().await.is_err()
        );
        assert_eq!(second.status().borrow().stopped, None);
        let call = cluster.nodes[&3]
            .inbound()
            .admit_caller(&second.header(NodeId(3)));
        assert_eq!(call, Err(MessageRejection::OtherHistory(NodeId(2))));

        cluster.net.cut(1, &[2, 3], false);
        let peers = vec![NodeId(1), NodeId(3)];
        assert_eq!(
            stop_reason(&second).await,
            RaftStopReason::OtherHistory { peers }
        );
        assert!(!has_applied(&second, "new"));
        cluster.propose_among("later", &[1, 3]).await;
        for node in [1, 3] {
            wait_for_conflict(&cluster.nodes[&node], 2, PeerConflict::OtherHistory).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovery_chooses_the_first_history() {
    let mut cluster = founder_without_disk().await;
    found_again(&mut cluster).await;
    let second = cluster.launch(2).await.unwrap();
    stop_reason(&second).await;
    cluster.stop(2).await;
    recover_disk(&cluster.disks[&2], NodeId(2), Generation(2))
        .await
        .unwrap();

    let second = cluster.boot(2).await;
    cluster.propose_among("later", &[2]).await;
    assert!(has_applied(&second, "old") && !has_applied(&second, "new"));
    assert!(matches!(
        stop_reason(&cluster.nodes[&1]).await,
        RaftStopReason::Superseded { .. }
    ));
}

#[tokio::test(start_paused = true)]
async fn a_stray_node_that_knows_all_former_disks_stops_no_member() {
    for is_unnamed in [false, true] {
        let mut cluster = Cluster::start(3).await;
        for node in 1..=3 {
            cluster.stop(node).await;
            cluster.boot(node).await;
        }
        cluster.propose("old").await;
        for node in 1..=3 {
            cluster.stop(node).await;
        }

        for node in [1, 3] {
            cluster.disks.insert(node, MemoryDisk::new(9_000 + node));
            cluster.boot(node).await;
        }
        cluster.nodes[&1].initialize(&plan().voters).await.unwrap();
        cluster.propose("new").await;
        if is_unnamed {
            for node in 1..=3 {
                cluster.stop(node).await;
                remove_history(&cluster.disks[&node]).await;
            }
        }
        if is_unnamed {
            for node in [1, 3] {
                cluster.boot(node).await;
            }
        }

        let stray = cluster.launch(2).await.unwrap();
        assert!(matches!(
            stop_reason(&stray).await,
            RaftStopReason::OtherHistory { .. }
        ));
        cluster.propose_among("later", &[1, 3]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn several_founders_found_one_cluster() {
    let mut cluster = Cluster::without_nodes(|options| options.founding = Some(plan()));
    for node in 1..=3 {
        cluster.launch(node).await.unwrap();
    }
    cluster.propose("first").await;
    cluster.wait_applied_on_all("first").await;
}

/// Node 1 would found the cluster if it came in time. It starts before, during and after the
/// founding by the others.
#[tokio::test(start_paused = true)]
async fn a_late_founder_begins_no_second_history() {
    let mut founders = BTreeSet::new();
    for step in 0..100 {
        let mut cluster = Cluster::without_nodes(|options| options.founding = Some(plan()));
        cluster.net.delay_answers(timing().heartbeat / 10);
        cluster.launch(2).await.unwrap();
        cluster.launch(3).await.unwrap();
        tokio::time::sleep(timing().election_max * step / 20).await;
        cluster.launch(1).await.unwrap();
        cluster.propose("first").await;
        cluster.wait_applied_on_all("first").await;
        let LogHistory::Founded(founding) = cluster.nodes[&1].history() else {
            panic!("no founding")
        };

        founders.insert(founding.node.0);
        for node in 1..=3 {
            cluster.stop(node).await;
        }
    }
    assert_eq!(founders, [1, 2].into());
}

#[tokio::test(start_paused = true)]
async fn a_former_member_founds_only_if_every_voter_is_empty() {
    let mut cluster = Cluster::without_nodes(|options| {
        options.founding = Some(FoundingPlan {
            needs_all_voters: true,
            ..plan()
        });
    });
    cluster.boot(1).await;
    cluster.boot(3).await;
    tokio::time::sleep(DEADLINE).await;
    assert_eq!(cluster.nodes[&1].history(), LogHistory::Empty);

    cluster.boot(2).await;
    cluster.propose("new").await;
}
