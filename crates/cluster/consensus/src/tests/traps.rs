//! One test for each known trap of openraft 0.10.2. `OVERVIEW.md` lists the countermeasures.

use super::harness::{
    Cluster, DEADLINE, MemoryTransport, MessageKind, Net, Node, options, proposal, timing,
    until_ok, wait_for, wait_for_request,
};
use super::storage::{initialise_single, single};
use crate::disk::{self, Disk, DiskWrite, MemoryDisk};
use crate::pb;
use crate::raft_types::{Command as RaftCommand, Entry, Payload, log_id};
use crate::{
    Consensus, ElectionBias, MessageRejection, RaftDestination, RaftOptions, RaftStartError,
    RaftStopReason, RaftTrafficClass, SnapshotTransfer, TokioRuntime, TransferError, Transport,
    TransportError, recover_disk, wire,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_model::{Generation, NodeId};

/// Trap 1: a restarted voter has forgotten which leader holds its lease, so it stays silent for one
/// `election_max`.
#[tokio::test(start_paused = true)]
async fn trap_1_a_restarted_node_waits_for_the_old_lease() {
    let net = Net::new();
    let mut late = options(1);
    late.start_delay = RaftOptions::new(late.cluster.clone(), NodeId(1), timing()).start_delay;
    assert_eq!(late.start_delay, timing().election_max);

    let began = Instant::now();
    let node = Node::start(late, Arc::new(MemoryDisk::new(1)), net.end(1))
        .await
        .unwrap();
    let inbound = node.inbound();

    let ask = || pb::ExchangeRequest {
        header: Some(pb::Header {
            cluster: "test".into(),
            protocol: 1,
            generation: 1,
            from: 2,
            to: 1,
            disk: 2,
            history: Some(crate::LogHistory::Unnamed.to_wire(false)),
            ..pb::Header::default()
        }),
        body: Some(pb::exchange_request::Body::Vote(pb::Ballot {
            vote: Some(pb::Vote {
                term: 5,
                node: 2,
                committed: false,
            }),
            last: None,
            transfer: false,
        })),
    };
    assert_eq!(
        inbound.exchange(ask()).await.unwrap_err(),
        MessageRejection::NotTakingPart
    );

    wait_for(&node, "taking part", |status| status.started).await;
    assert!(began.elapsed() >= timing().election_max);
    assert!(inbound.exchange(ask()).await.is_ok());
}

/// Trap 2: no entry commits without a quorum, even if it is on the leader's disk.
#[tokio::test(start_paused = true)]
async fn trap_2_nothing_commits_without_a_quorum() {
    let cluster = Cluster::start(5).await;
    let leader = cluster.leader().await;
    let away = cluster.others(leader.node().0);
    let before = leader.state().revision;
    cluster.net.cut(leader.node().0, &away[1..], true);
    let kept = away[0];
    cluster.net.cut(kept, &away[1..], true);
    let outcome = leader.propose(&proposal("minority")).await;
    assert!(outcome.is_err(), "{outcome:?}");
    assert_eq!(leader.state().revision, before);
    assert_eq!(cluster.nodes[&kept].state().revision, before);
}

/// Trap 3: a transfer to an unreachable or lagging node is not attempted, and a failed transfer
/// ends in bounded time.
#[tokio::test(start_paused = true)]
async fn trap_3_a_failed_transfer_causes_a_bounded_outage() {
    let cluster = Cluster::start(3).await;
    cluster.propose("ready").await;
    let leader = cluster.leader().await;
    let to = NodeId(leader.node().0 % 3 + 1);

    cluster.net.cut(to.0, &cluster.others(to.0), true);
    // On the paused clock, the last response would otherwise count as a new one.
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(
        leader.transfer_leadership(to).await,
        Err(TransferError::Unreachable(to))
    );
    assert!(leader.status().borrow().is_leader);
    cluster.net.cut(to.0, &cluster.others(to.0), false);
    wait_for_request(&cluster.nodes[&to.0], "ready").await;

    // The target responds to heartbeats, but the transfer request never reaches it.
    cluster.net.block(MessageKind::Transfer, true);
    let leader = cluster.leader().await;
    let to = NodeId(leader.node().0 % 3 + 1);
    let began = Instant::now();
    assert_eq!(
        leader.transfer_leadership(to).await,
        Err(TransferError::Failed(to))
    );
    cluster.propose("after the hole").await;
    let bound = 6 * timing().election_max;
    assert!(began.elapsed() < bound, "{:?}", began.elapsed());
    assert_eq!(
        leader
            .transfer_leadership(NodeId(9))
            .await
            .unwrap_err()
            .retryable(),
        leader_moved(&leader)
    );
}

/// A leaving leader still transfers to a slow voter, so that must not count as unreachable.
#[tokio::test(start_paused = true)]
async fn trap_3_a_distant_voter_is_reachable_while_a_heartbeat_is_in_transit() {
    let round_trip = timing().election_min * 3 / 5;
    let cluster = Cluster::start_with(3, |options| {
        options.timing.heartbeat = timing().election_min * 3 / 4;
    })
    .await;
    cluster.propose("ready").await;

    let leader = cluster.leader().await;
    let to = NodeId(leader.node().0 % 3 + 1);
    cluster.net.delay_answers(round_trip);
    for pause in 1..=20 {
        tokio::time::sleep(round_trip * pause / 20).await;
        let refused = leader.transfer_leadership(to).await;
        assert!(
            matches!(refused, Err(TransferError::TooSlow { .. })),
            "{pause}: {refused:?}"
        );
    }
    leader.transfer_leadership_to_distant(to).await.unwrap();
}

/// Trap 3 on a slow network: with a round trip of a third of a second, a transfer left the cluster
/// leaderless for two seconds.
#[tokio::test(start_paused = true)]
async fn trap_3_no_transfer_to_a_slow_target() {
    // More than a third of `election_min`, and less than half: a heartbeat may wait for the one
    // before it.
    const LATE: Duration = Duration::from_millis(80);
    const HEARTBEAT: Duration = Duration::from_millis(150);

    let timeout = timing().election_min / 3;
    assert!(timeout < LATE && LATE < HEARTBEAT);
    let cluster = Cluster::start_with(3, |options| options.timing.heartbeat = HEARTBEAT).await;
    cluster.propose("ready").await;

    let leader = cluster.leader().await;
    let to = NodeId(leader.node().0 % 3 + 1);
    wait_for_request(&cluster.nodes[&to.0], "ready").await;
    cluster.net.delay_answers(LATE);

    // On the paused clock, the last response would otherwise count as a new one.
    tokio::time::sleep(Duration::from_millis(1)).await;
    cluster.net.sent();
    let refused = leader.transfer_leadership(to).await;
    assert_eq!(refused, Err(TransferError::TooSlow { node: to, timeout }));
    assert!(
        cluster
            .net
            .sent()
            .iter()
            .all(|(_, _, kind)| *kind != MessageKind::Transfer),
        "no case was tried"
    );
    assert!(leader.status().borrow().is_leader);

    cluster.net.delay_answers(Duration::ZERO);
    // Responses already in flight are still delayed.
    tokio::time::sleep(2 * LATE).await;
    leader.transfer_leadership(to).await.unwrap();
}

fn leader_moved(node: &Node) -> bool {
    !node.status().borrow().is_leader
}

/// Trap 4: a peer that accepts messages and never responds does not delay the others.
#[tokio::test(start_paused = true)]
async fn trap_4_a_hung_peer_does_not_block_the_others() {
    #[derive(Clone)]
    struct HangingTransport(MemoryTransport);
    impl Transport for HangingTransport {
        async fn exchange(
            &self,
            to: &RaftDestination,
            lane: RaftTrafficClass,
            message: pb::ExchangeRequest,
            ttl: Duration,
        ) -> Result<pb::ExchangeResponse, TransportError> {
            if to.node == NodeId(3) {
                return std::future::pending().await;
            }
            self.0.exchange(to, lane, message, ttl).await
        }
        async fn install_snapshot(
            &self,
            _: &RaftDestination,
            _: SnapshotTransfer,
            _: Duration,
        ) -> Result<pb::InstallSnapshotResponse, TransportError> {
            std::future::pending().await
        }
    }

    let net = Net::new();
    let mut nodes = Vec::new();
    for id in 1..=2 {
        let disk = Arc::new(MemoryDisk::new(id));
        let node = Node::start(options(id), disk, HangingTransport(net.end(id)))
            .await
            .unwrap();
        net.attach(&node);
        nodes.push(node);
    }

    for node in &nodes {
        wait_for(node, "taking part", |status| status.started).await;
    }

    let members = (1..=3)
        .map(|id| (NodeId(id), format!("node-{id}")))
        .collect();
    nodes[0].initialize(&members).await.unwrap();

    let committed = async {
        loop {
            for node in &nodes {
                if node
                    .propose(&proposal("past the hanging peer"))
                    .await
                    .is_ok()
                {
                    return node.read_index().await.unwrap();
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, committed).await.unwrap();
}

/// Trap 4, second part: every proposal gets a result, even during a shutdown.
#[tokio::test(start_paused = true)]
async fn trap_4_every_proposal_is_answered() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let proposals: Vec<_> = (0..50)
        .map(|n| {
            let leader = leader.clone();
            tokio::spawn(async move { leader.propose(&proposal(&format!("p{n}"))).await.map(drop) })
        })
        .collect();
    leader.shutdown().await;

    for proposal in proposals {
        let answer = tokio::time::timeout(DEADLINE, proposal)
            .await
            .expect("an answer")
            .unwrap();
        if let Err(error) = answer {
            assert!(
                !matches!(error, crate::ProposeError::TooLarge { .. }),
                "{error}"
            );
        }
    }
}

/// Trap 5: a voter that lost its disk has lost its votes and acknowledgements. Its peers detect the
/// changed disk ID.
#[tokio::test(start_paused = true)]
async fn trap_5_a_wiped_node_is_refused_under_its_old_id() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    cluster.wait_applied_on_all("before").await;
    let leader = cluster.leader().await;
    let wiped = (1..=3).find(|node| *node != leader.node().0).unwrap();
    cluster.stop(wiped).await;
    cluster.disks.insert(wiped, MemoryDisk::new(9_999));
    let node = cluster.launch(wiped).await.unwrap();
    let reason = tokio::time::timeout(DEADLINE, node.stopped())
        .await
        .unwrap();
    assert!(
        matches!(reason, RaftStopReason::LostDisk { .. }),
        "{reason}"
    );
    let rest = cluster.others(wiped);
    cluster.propose_among("after", &rest).await;

    // The cluster rejects its messages, and its vote does not count.
    let inbound = cluster.nodes[&rest[0]].inbound();
    let header = pb::Header {
        cluster: "test".into(),
        protocol: 1,
        generation: 1,
        from: wiped,
        to: rest[0],
        disk: 9_999,
        history: Some(crate::LogHistory::Empty.to_wire(false)),
        ..pb::Header::default()
    };
    assert_eq!(
        inbound.admit(Some(&header)),
        Err(MessageRejection::OtherDisk(NodeId(wiped)))
    );
    cluster.net.cut(rest[0], &[rest[1]], true);
    let alone = cluster.nodes[&rest[0]].clone();
    tokio::time::sleep(3 * timing().election_max).await;
    assert!(
        alone
            .propose(&proposal("with the wiped one"))
            .await
            .is_err()
    );
    assert!(
        cluster.nodes[&rest[1]]
            .propose(&proposal("with the wiped one"))
            .await
            .is_err()
    );
    assert_eq!(node.state().revision.0, 0);
}

/// Trap 6: a restarted leader must be elected again.
#[tokio::test(start_paused = true)]
async fn trap_6_a_restarted_leader_does_not_resume() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    let leader = cluster.leader().await.node().0;
    let term = cluster.nodes[&leader].status().borrow().term;
    for node in 1..=3 {
        cluster.stop(node).await;
    }

    let alone = cluster.boot(leader).await;
    tokio::time::sleep(2 * timing().election_max).await;
    assert!(
        !alone.status().borrow().is_leader,
        "it leads without a quorum"
    );

    for node in cluster
        .others(leader)
        .into_iter()
        .chain((1..=3).filter(|node| *node != leader))
    {
        cluster.boot(node).await;
    }
    cluster.propose("after").await;
    assert!(cluster.leader().await.status().borrow().term > term);
}

/// Trap 6, second part: the state machine is in memory, so the committed position must be on disk.
#[tokio::test(start_paused = true)]
async fn trap_6_state_does_not_regress_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    for request in 0..10 {
        cluster.propose(&format!("r{request}")).await;
    }
    cluster.wait_applied_on_all("r9").await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }

    let alone = cluster.boot(2).await;
    assert!(
        super::harness::has_applied(&alone, "r9"),
        "before it received any message"
    );
}

/// Trap 7: there is one leader per term, so that a term identifies a leader.
#[tokio::test(start_paused = true)]
async fn trap_7_two_nodes_never_lead_in_one_term() {
    let cluster = Cluster::start(3).await;
    let mut leaders = std::collections::BTreeMap::new();
    for round in 0..6 {
        let leader = cluster.leader().await;
        let status = leader.status().borrow().clone();
        if status.is_leader {
            let before = leaders.insert(status.term, leader.node());
            assert!(
                before.is_none_or(|before| before == leader.node()),
                "term {}",
                status.term
            );
        }

        let rest = cluster.others(leader.node().0);
        cluster.net.cut(leader.node().0, &rest, true);
        cluster
            .propose_among(&format!("round-{round}"), &rest)
            .await;
        cluster.net.cut(leader.node().0, &rest, false);
    }

    assert!(leaders.len() > 3);
    assert!(
        crate::raft_types::vote(3, 2, true)
            .partial_cmp(&crate::raft_types::vote(3, 1, true))
            .is_none(),
        "votes for different nodes in one term cannot both win"
    );
}

/// Trap 8: a slow disk must not trigger elections, so heartbeats never wait for the disk.
#[tokio::test(start_paused = true)]
async fn trap_8_a_slow_disk_starts_no_election() {
    struct SlowDisk(MemoryDisk);
    impl Disk for SlowDisk {
        fn load(&self) -> Result<disk::DiskContents, disk::DiskError> {
            self.0.load()
        }
        fn submit(
            &self,
            batch: Vec<DiskWrite>,
            urgency: disk::WritePriority,
            done: disk::WriteCallback,
        ) {
            let disk = self.0.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(100)).await;
                disk.submit(batch, urgency, done);
            });
        }
        fn close(&self) {}
    }

    let net = Net::new();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let node = Node::start(
            options(id),
            Arc::new(SlowDisk(MemoryDisk::new(id))),
            net.end(id),
        )
        .await
        .unwrap();
        net.attach(&node);
        wait_for(&node, "taking part", |status| status.started).await;
        nodes.push(node);
    }

    let members = (1..=3)
        .map(|id| (NodeId(id), format!("node-{id}")))
        .collect();
    nodes[0].initialize(&members).await.unwrap();
    wait_for(&nodes[2], "a leader", |status| status.leader.is_some()).await;

    let leader = nodes[2].status().borrow().leader.unwrap();
    let leader = nodes
        .iter()
        .find(|node| node.node() == leader)
        .unwrap()
        .clone();
    for n in 0..10 {
        until_ok(async || leader.propose(&proposal(&format!("slow-{n}"))).await).await;
    }

    let term = leader.status().borrow().term;
    for n in 0..10 {
        leader
            .propose(&proposal(&format!("slower-{n}")))
            .await
            .unwrap();
    }
    assert_eq!(leader.status().borrow().term, term);
}

/// Traps 9 and 10 need no workaround: the random timeout is added to the lease, and this crate does
/// not rely on openraft's callbacks. The test shows that a status watcher never blocks Raft.
#[tokio::test(start_paused = true)]
async fn traps_9_and_10_an_idle_watcher_delays_no_change_of_leader() {
    let cluster = Cluster::start(3).await;
    let _never_read: Vec<_> = cluster
        .nodes
        .values()
        .map(|node| (node.status(), node.subscribe()))
        .collect();
    for _ in 0..2 {
        let leader = cluster.leader().await;
        let to = NodeId(leader.node().0 % 3 + 1);
        leader.transfer_leadership(to).await.unwrap();
        cluster.leader().await;
    }
}

/// Traps 11 and 1: openraft's lease reads are not used.
#[test]
fn trap_11_lease_reads_are_not_used() {
    let sources = [
        include_str!("../consensus.rs"),
        include_str!("../members.rs"),
        include_str!("../transfer.rs"),
        include_str!("../inbound.rs"),
        include_str!("../network.rs"),
    ];
    for source in sources {
        assert!(!source.contains("LeaseRead") && !source.contains("ensure_linearizable"));
    }
    assert!(
        include_str!("../consensus.rs")
            .contains("LinearizerOption::new(Some(Duration::ZERO), true)")
    );
}

/// An unanswered pre-vote is not a grant, and a returning node does not depose the leader.
#[tokio::test(start_paused = true)]
async fn a_cut_off_node_does_not_raise_its_term() {
    let cluster = Cluster::start(3).await;
    cluster.propose("ready").await;
    let leader = cluster.leader().await;
    let away = cluster.others(leader.node().0)[0];
    let term = cluster.nodes[&away].status().borrow().term;
    cluster.net.cut(away, &cluster.others(away), true);
    cluster.net.sent();

    let enough_pre_votes = async {
        let mut pre_votes = 0;
        while pre_votes < 6 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let sent = cluster.net.sent();
            assert!(
                !sent
                    .iter()
                    .any(|(from, _, kind)| *from == away && *kind == MessageKind::Vote)
            );
            pre_votes += sent
                .iter()
                .filter(|(from, _, kind)| *from == away && *kind == MessageKind::PreVote)
                .count();
        }
    };
    tokio::time::timeout(DEADLINE, enough_pre_votes)
        .await
        .unwrap();
    assert_eq!(cluster.nodes[&away].status().borrow().term, term);

    cluster.net.cut(away, &cluster.others(away), false);
    cluster.propose("after").await;
    wait_for_request(&cluster.nodes[&away], "after").await;
    let now = cluster.leader().await;
    assert_eq!(
        (now.node(), now.status().borrow().term),
        (leader.node(), term)
    );
}

/// A witness has the latest election timer; the voters' lease is the same on all nodes.
#[test]
fn the_bias_changes_only_the_lower_end() {
    let config = |bias| RaftOptions { bias, ..options(1) }.config().unwrap();
    let [normal, reluctant] = [ElectionBias::Normal, ElectionBias::Reluctant].map(config);
    assert!(normal.election_timeout_min < reluctant.election_timeout_min);
    assert_eq!(
        reluctant.election_timeout_min,
        reluctant.election_timeout_max - 1
    );

    for config in [normal, reluctant] {
        assert_eq!(config.election_timeout_max, 400);
        assert_eq!(config.enable_pre_vote, Some(true));
        assert_eq!(config.enable_leader_restore, Some(false));
        assert_eq!(config.allow_log_reversion, Some(false));
        assert!(config.enable_elect);
    }

    let mut wrong = options(1);
    wrong.timing.election_min = wrong.timing.election_max;
    assert!(wrong.config().is_err());
}

/// A committed entry that cannot be read stops the node, now and after every restart; it is never
/// skipped.
#[tokio::test(start_paused = true)]
async fn an_undecodable_committed_entry_stops_the_node() {
    let disk = MemoryDisk::new(1);
    let node = single(Arc::new(disk.clone())).await;
    initialise_single(&node).await;
    until_ok(async || node.propose(&proposal("fine")).await).await;
    let raft = node.raft();
    let write = raft.client_write(RaftCommand(b"\xffnot a proposal".to_vec().into()));
    let _ = tokio::time::timeout(DEADLINE, write).await.unwrap();
    let reason = node.stopped().await;
    assert!(
        matches!(reason, RaftStopReason::Undecodable { .. }),
        "{reason}"
    );
    assert!(matches!(
        node.propose(&proposal("after")).await,
        Err(crate::ProposeError::Stopped(_))
    ));
    let state = node.state();
    node.shutdown().await;

    // The entry may not be marked as committed on disk yet, so mark it before the restart.
    let index = disk.load().unwrap().log.last().unwrap().0;
    let entry: Entry =
        wire::to_entry(wire::decode(&disk.load().unwrap().log.last().unwrap().1).unwrap()).unwrap();
    assert!(matches!(entry.payload, Payload::Normal(_)));
    let committed = wire::encode(&wire::from_log_id(&log_id(
        wire::from_log_id(&entry.log_id).term,
        index,
    )));
    disk::write(&disk, vec![DiskWrite::Committed(committed)])
        .await
        .unwrap();
    let net = Net::new();
    let again = Node::start(options(1), Arc::new(disk), net.end(1))
        .await
        .err()
        .unwrap();
    assert!(
        matches!(&again, RaftStartError::Stopped(RaftStopReason::Undecodable { index: at, .. }) if *at == index),
        "{again}"
    );
    assert!(super::harness::RequestLookup::in_state(&state, "fine"));
}

/// Forced recovery: the survivor continues alone. The others are in an older generation, and
/// messages are rejected in both directions.
#[tokio::test(start_paused = true)]
async fn after_a_forced_recovery_the_old_generation_is_refused_in_both_directions() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose("before").await;
    cluster.wait_applied_on_all("before").await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let disk = cluster.disks[&2].clone();
    let refused = recover_disk(&disk, NodeId(2), Generation(1))
        .await
        .unwrap_err();
    assert!(refused.to_string().contains("later"), "{refused}");
    let recovered = recover_disk(&disk, NodeId(2), Generation(2)).await.unwrap();
    assert_eq!(recovered.lost, [NodeId(1), NodeId(3)]);

    let survivor = cluster.boot(2).await;
    cluster.propose("alone").await;
    assert_eq!(survivor.generation(), Generation(2));
    assert!(super::harness::has_applied(&survivor, "before"));
    assert_eq!(survivor.status().borrow().members.len(), 1);

    // A node of the old majority restarts while the survivor is unreachable, so it cannot learn of
    // the recovery.
    cluster.net.cut(2, &[1, 3], true);
    let old = cluster.boot(1).await;
    cluster.net.cut(2, &[1, 3], false);
    let header = |from: &Node, to: u64, generation: u64| pb::ExchangeRequest {
        header: Some(pb::Header {
            cluster: "test".into(),
            protocol: 1,
            generation,
            from: from.node().0,
            to,
            disk: 1000 + from.node().0,
            history: Some(crate::LogHistory::Empty.to_wire(false)),
            ..pb::Header::default()
        }),
        body: None,
    };
    let refused = survivor
        .inbound()
        .exchange(header(&old, 2, 1))
        .await
        .unwrap_err();
    assert_eq!(
        refused,
        MessageRejection::OtherGeneration {
            theirs: Generation(1),
            ours: Generation(2)
        }
    );
    let refused = old
        .inbound()
        .exchange(header(&survivor, 1, 2))
        .await
        .unwrap_err();
    assert_eq!(
        refused,
        MessageRejection::OtherGeneration {
            theirs: Generation(2),
            ours: Generation(1)
        }
    );
    // The node now knows that it is superseded, and remembers that after a restart.
    let superseded = RaftStopReason::Superseded {
        ours: Generation(1),
        theirs: Generation(2),
    };
    assert_eq!(old.stopped().await, superseded);
    cluster.stop(1).await;
    let again: Arc<dyn Disk> = Arc::new(cluster.disks[&1].clone());
    let again = Node::start(options(1), again, cluster.net.end(1))
        .await
        .err()
        .unwrap();
    assert_eq!(again, RaftStartError::Stopped(superseded.clone()));
    assert!(again.is_permanent());

    // Another old node learns it from the start-up handshake, and never participates.
    let disk: Arc<dyn Disk> = Arc::new(cluster.disks[&3].clone());
    let slow = RaftOptions {
        start_delay: DEADLINE,
        ..options(3)
    };
    let old = Node::start(slow, disk, cluster.net.end(3)).await.unwrap();
    assert_eq!(old.stopped().await, superseded);
    assert!(!old.status().borrow().started);
    for lost in [1, 3] {
        let refused = survivor
            .add_learner(NodeId(lost), "back")
            .await
            .unwrap_err();
        assert_eq!(refused, crate::MembershipError::Retired(NodeId(lost)));
    }

    // A new node with a new ID adopts the generation of the first message.
    cluster.boot(4).await;
    survivor.add_learner(NodeId(4), "node-4").await.unwrap();
    wait_for_request(&cluster.nodes[&4], "alone").await;
    assert_eq!(cluster.nodes[&4].generation(), Generation(2));
    let again: Consensus<TokioRuntime> = cluster.nodes[&4].clone();
    wait_for(&again, "the leader", |status| {
        status.leader == Some(NodeId(2))
    })
    .await;
}

/// Messages are rejected if they have another cluster, protocol or recipient, or come from a
/// removed node.
#[tokio::test(start_paused = true)]
async fn messages_that_are_not_for_this_node_are_refused() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let gone = cluster.others(leader.node().0)[0];
    let kept = leader.inbound();
    let good = pb::Header {
        cluster: "test".into(),
        protocol: 1,
        generation: 1,
        from: gone,
        to: leader.node().0,
        disk: 1000 + gone,
        history: Some(crate::LogHistory::Empty.to_wire(false)),
        ..pb::Header::default()
    };
    assert_eq!(kept.admit(Some(&good)), Ok(NodeId(gone)));
    assert_eq!(kept.admit(None), Err(MessageRejection::Malformed));
    let refused = |change: fn(&mut pb::Header)| {
        let mut header = good.clone();
        change(&mut header);
        kept.admit(Some(&header)).unwrap_err()
    };
    assert_eq!(
        refused(|header| header.cluster = "other".into()),
        MessageRejection::OtherCluster
    );
    assert_eq!(
        refused(|header| header.protocol = 2),
        MessageRejection::OtherProtocol { theirs: 2 }
    );
    assert_eq!(
        refused(|header| header.to = 9),
        MessageRejection::OtherNode { meant: NodeId(9) }
    );
    assert!(matches!(
        refused(|header| header.generation = 0),
        MessageRejection::OtherGeneration { .. }
    ));
    assert!(matches!(
        refused(|header| header.disk = 7),
        MessageRejection::OtherDisk(_)
    ));

    until_ok(async || leader.remove(NodeId(gone)).await).await;
    wait_for(&leader, "two members", |status| status.members.len() == 2).await;
    assert_eq!(
        kept.admit(Some(&good)),
        Err(MessageRejection::Retired(NodeId(gone)))
    );
}
