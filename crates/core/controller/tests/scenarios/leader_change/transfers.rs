//! A faulty leader steps down, the leadership goes only to a node that is well, and it does not
//! move in circles.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_controller::{FaultKind, Forecast, Input, NodeFaults, NodeReport, Notice};
use twinsite_model::NodeId;

const SECOND: Duration = Duration::from_secs(1);

/// A cluster in which gra-1 owns the address, and nodes report lesser faults.
struct Scenario {
    cluster: Cluster,
    faults: BTreeMap<NodeId, NodeFaults>,
}

impl Scenario {
    /// Begins just after the election of this node.
    fn led_by(leader: NodeId) -> Self {
        let mut cluster = Cluster::new(|_| {});
        cluster.outside = false;
        let input = cluster.core.begin_term(leader);
        cluster.send(input);
        Self {
            cluster,
            faults: BTreeMap::new(),
        }
    }

    fn add_fault(&mut self, nodes: &[NodeId], kind: FaultKind) {
        for node in nodes {
            self.faults
                .entry(*node)
                .or_default()
                .insert(kind, "the cause".to_owned());
            self.cluster.silent.insert(*node); // `transfer_within` sends its messages
        }
    }

    fn repair(&mut self, node: NodeId) {
        self.faults.remove(&node);
        self.cluster.silent.remove(&node);
    }

    /// Runs for this long, and returns the target and reason of the first transfer. Every transfer
    /// fails.
    fn transfer_within(&mut self, time: Duration) -> Option<(NodeId, String)> {
        let cluster = &mut self.cluster;
        cluster.notices.clear();
        let end = cluster.now + time;
        while cluster.now < end {
            for (node, faults) in &self.faults {
                let report = NodeReport {
                    faults: faults.clone(),
                    ..cluster.report(*node)
                };
                cluster.send(Input::Report(Box::new(report)));
                if let Some(owner) = cluster.owner().filter(|owner| owner.node == *node) {
                    let renewal = cluster.core.renewal(&ip(), &owner);
                    cluster.send(renewal);
                }
            }
            cluster.run(SECOND / 40);
        }

        cluster.notices.iter().find_map(|notice| match notice {
            Notice::LeadershipMoves { to, why } => Some((*to, why.clone())),
            _ => None,
        })
    }

    fn target_within(&mut self, time: Duration) -> Option<NodeId> {
        self.transfer_within(time).map(|(to, _)| to)
    }
}

#[test]
fn a_faulty_leader_steps_down_and_names_the_cause() {
    for kind in [FaultKind::Disk, FaultKind::Clock, FaultKind::Descriptors] {
        let mut scenario = Scenario::led_by(SBG_1);
        assert_eq!(
            scenario.target_within(6 * SECOND),
            None,
            "no node is better placed"
        );

        scenario.add_fault(&[SBG_1], kind);
        let expected = (SBG_2, "sbg-1 steps down: the cause".to_owned());
        assert_eq!(
            scenario.transfer_within(2 * SECOND),
            Some(expected),
            "{kind:?}"
        );
    }
}

#[test]
fn other_faults_leave_the_leadership_alone() {
    let mut scenario = Scenario::led_by(SBG_1);
    for kind in [
        FaultKind::Ports,
        FaultKind::Files,
        FaultKind::PeerLink,
        FaultKind::Requests,
    ] {
        scenario.add_fault(&[SBG_1], kind);
    }
    assert_eq!(scenario.target_within(12 * SECOND), None);
}

#[test]
fn a_faulty_leader_skips_faulty_and_lagging_voters() {
    let mut scenario = Scenario::led_by(SBG_1);
    scenario.add_fault(&[SBG_1], FaultKind::Disk);
    scenario.add_fault(&[SBG_2], FaultKind::Clock);
    scenario.cluster.deaf.insert(WITNESS);
    assert_eq!(
        scenario.target_within(6 * SECOND),
        Some(GRA_1),
        "even the owner is better"
    );
}

#[test]
fn leadership_stays_if_all_voters_have_the_fault() {
    let mut scenario = Scenario::led_by(WITNESS);
    scenario.add_fault(&[GRA_1, GRA_2, SBG_1, SBG_2, WITNESS], FaultKind::Disk);
    assert_eq!(scenario.target_within(12 * SECOND), None);
}

#[test]
fn leadership_stays_if_the_election_needs_a_faulty_voter() {
    let mut scenario = Scenario::led_by(SBG_1);
    scenario.add_fault(&[SBG_1, GRA_2, WITNESS], FaultKind::Disk);
    assert_eq!(scenario.target_within(12 * SECOND), None);
    scenario.repair(GRA_2);
    assert_eq!(scenario.target_within(6 * SECOND), Some(SBG_2));
}

#[test]
fn no_failover_is_promised_that_needs_a_blocked_disk() {
    let mut scenario = Scenario::led_by(SBG_1);
    scenario.add_fault(&[GRA_2], FaultKind::Disk);
    scenario.transfer_within(SECOND);
    assert!(matches!(
        scenario.cluster.explain().failover,
        Forecast::Possible { .. }
    ));

    scenario.add_fault(&[WITNESS], FaultKind::Disk);
    scenario.transfer_within(SECOND);
    assert!(matches!(
        scenario.cluster.explain().failover,
        Forecast::Impossible { .. }
    ));
}

#[test]
fn a_faulty_leader_waits_for_a_move_only_briefly() {
    let mut scenario = Scenario::led_by(SBG_1);
    scenario.cluster.run(6 * SECOND);
    scenario.cluster.silent.insert(GRA_1);
    scenario.cluster.unable.extend([GRA_2, SBG_1, SBG_2]);
    scenario.cluster.run(SECOND / 5);
    scenario.add_fault(&[SBG_1], FaultKind::Descriptors);
    assert_eq!(
        scenario.target_within(4 * SECOND),
        None,
        "a transfer would delay the failover"
    );
    assert!(scenario.target_within(3 * SECOND).is_some());
}

#[test]
fn leadership_waits_for_a_node_that_has_just_returned() {
    let returns: [fn(&mut Cluster); 2] = [
        |cluster| cluster.record_incarnation(SBG_1, 301),
        |cluster| {
            cluster.silent.insert(SBG_1);
            cluster.run(SECOND / 2);
            cluster.silent.remove(&SBG_1);
        },
    ];

    for interrupt in returns {
        let mut scenario = Scenario::led_by(WITNESS);
        scenario.cluster.silent.insert(SBG_2);
        scenario.cluster.run(4 * SECOND);
        interrupt(&mut scenario.cluster);
        assert_eq!(scenario.target_within(4 * SECOND), None);
        assert_eq!(scenario.target_within(2 * SECOND), Some(SBG_1));
    }
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn leadership_returns_only_long_after_a_fault() {
    let mut scenario = Scenario::led_by(WITNESS);
    scenario.cluster.silent.insert(SBG_2);
    scenario.add_fault(&[SBG_1], FaultKind::Disk);
    assert_eq!(scenario.target_within(6 * SECOND), None);
    scenario.repair(SBG_1);
    assert_eq!(scenario.target_within(115 * SECOND), None);
    assert_eq!(scenario.target_within(10 * SECOND), Some(SBG_1));
}

#[test]
fn a_client_cannot_make_the_leadership_circle() {
    let mut scenario = Scenario::led_by(SBG_1);
    scenario.add_fault(&[SBG_1], FaultKind::Descriptors);
    assert_eq!(scenario.target_within(6 * SECOND), Some(SBG_2));
    assert_eq!(
        scenario.target_within(6 * SECOND),
        Some(SBG_2),
        "a failed transfer is retried"
    );

    // The transfer succeeds, the leadership returns later, and the client fills this node again.
    scenario.cluster.send(Input::LostLeadership);
    scenario.cluster.send(Input::BecameLeader { term: 100 });
    assert_eq!(scenario.target_within(20 * SECOND), None);

    scenario.add_fault(&[SBG_1], FaultKind::Disk);
    assert_eq!(
        scenario.target_within(2 * SECOND),
        Some(SBG_2),
        "no client causes this fault"
    );
}
