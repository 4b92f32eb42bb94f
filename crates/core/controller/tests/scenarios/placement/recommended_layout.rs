//! Placement and maintenance with a fixed second entrance, and with instances on the nodes' hosts.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip};
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::{NodeReport, Notice, OperatorAction, ReleaseSource};
use twinsite_model::spec::{FloatingIpSpec, ProviderKind};
use twinsite_model::{ClusterSpec, Command, FloatingIpName, NodeId, OperationKind};

const SECOND: Duration = Duration::from_secs(1);

fn second() -> FloatingIpName {
    "second".parse().unwrap()
}

fn add_entrance(spec: &mut ClusterSpec) {
    let entrance = FloatingIpSpec {
        name: second(),
        joins: Some(ip()),
        address: "2001:db8::2".parse().ok(),
        provider: ProviderKind::Fixed,
        node: "sbg-1".parse().ok(),
        sites: Vec::new(),
        ..spec.floating_ips[0].clone()
    };
    spec.floating_ips.push(entrance);
}

fn wait_for_entrance(cluster: &mut Cluster, node: NodeId) {
    cluster.run_until("the placement of the entrance", |cluster| {
        let entry = &cluster.core.state.floating_ips[&second()];
        entry.operation.is_none() && entry.owner.as_ref().is_some_and(|it| it.node == node)
    });
}

/// Returns a cluster in which this many of gra's three instances run on the host of gra-1.
fn with_instances_at_owner(count: usize) -> Cluster {
    let mut cluster = Cluster::new(|spec| {
        let host = spec.nodes[0].peer.ip();
        for (upstream, port) in spec.upstreams.iter_mut().take(count).zip(3443..) {
            upstream.address = format!("{host}:{port}");
        }
    });
    cluster.run(10 * SECOND);
    cluster
}

fn next_owner(cluster: &mut Cluster) -> NodeId {
    cluster.run_until("the failover", |cluster| {
        cluster.owner_node().is_some_and(|node| node != GRA_1)
    });
    cluster.owner_node().unwrap()
}

#[test]
fn the_first_placement_still_waits_after_that_of_the_entrance() {
    let mut cluster = Cluster::unplaced(add_entrance);
    cluster.unprobed.extend([GRA_1, GRA_2]);
    wait_for_entrance(&mut cluster, SBG_1);
    cluster.run(SECOND / 5);
    assert_eq!(cluster.owner_node(), None);

    cluster.unprobed.clear();
    cluster.run_until("the placement", Cluster::is_settled);
    assert_eq!(cluster.owner_node(), Some(GRA_1));
}

#[test]
fn the_first_placement_does_not_wait_for_ever() {
    let mut cluster = Cluster::unplaced(add_entrance);
    cluster.unprobed.extend([GRA_1, GRA_2]);
    cluster.run(40 * SECOND);
    assert_eq!(cluster.owner_node(), Some(SBG_1));
}

#[test]
fn a_lost_host_with_all_instances_costs_one_move() {
    let mut cluster = with_instances_at_owner(3);
    cluster.silent.insert(GRA_1);
    assert_eq!(next_owner(&mut cluster), SBG_1);
}

#[test]
fn the_address_stays_at_a_site_with_another_instance() {
    let mut cluster = with_instances_at_owner(2);
    cluster.silent.insert(GRA_1);
    assert_eq!(next_owner(&mut cluster), GRA_2);
}

#[test]
fn a_crashed_node_does_not_count_against_its_instances() {
    let mut cluster = with_instances_at_owner(3);
    let owner = cluster.owner().unwrap();
    cluster.silent.insert(GRA_1);
    cluster.release(&ip(), &owner, ReleaseSource::Guardian);
    assert_eq!(next_owner(&mut cluster), GRA_2);
}

#[test]
fn the_replacement_of_a_host_gets_its_entrance_without_a_failover() {
    for address in ["2001:db8::2", "2001:db8::3"] {
        let mut cluster = Cluster::new(add_entrance);
        wait_for_entrance(&mut cluster, SBG_1);
        cluster.silent.extend([SBG_1, SBG_2]);
        cluster.run(5 * SECOND);
        cluster.commit(Command::RetireNode { node: SBG_1 });
        cluster.run(SECOND);

        // Only five ids report here, so sbg-2 stands for the new host.
        let mut spec = ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
        spec.floating_ips[1].node = "sbg-2".parse().ok();
        spec.floating_ips[1].address = address.parse().ok();
        cluster.commit(Command::ApplySpec {
            spec: Arc::new(spec),
        });
        cluster.run(5 * SECOND);
        cluster.silent.remove(&SBG_2);
        wait_for_entrance(&mut cluster, SBG_2);

        for made in cluster
            .core
            .state
            .history
            .iter()
            .filter(|made| made.ip == second())
        {
            assert_eq!(made.kind, OperationKind::Placement);
            assert!(
                made.token.is_none() || [SBG_1, SBG_2].contains(&made.target),
                "{made:?}"
            );
        }
    }
}

#[test]
fn a_draining_entrance_opens_when_the_first_is_lost() {
    let mut cluster = Cluster::new(add_entrance);
    wait_for_entrance(&mut cluster, SBG_1);
    cluster.run(5 * SECOND);
    let drain = Command::CloseEntrance {
        ip: second(),
        why: "maintenance".to_owned(),
        is_manual: true,
        keeps_connections: true,
    };
    cluster.request(OperatorAction::Propose(drain)).unwrap();
    cluster.run(5 * SECOND);
    assert!(cluster.core.state.is_entrance_draining(&second()));

    cluster.silent.extend([GRA_1, GRA_2]);
    cluster.run_until("the opening", |cluster| {
        cluster.core.state.closure(&second()).is_none()
    });
}

/// Silences gra while sbg-1 leads. Returns the time until the failover of a routed address, and the
/// targets of the leadership transfers. Every transfer fails.
fn lose_contact_with_gra(adjust_report: fn(&mut NodeReport)) -> (Duration, Vec<NodeId>) {
    let mut cluster = Cluster::new(|spec| {
        spec.floating_ips[0].provider = ProviderKind::Ovh;
        add_entrance(spec);
    });
    let input = cluster.core.begin_term(SBG_1);
    cluster.send(input);
    cluster.run(SECOND);
    cluster.notices.clear();

    cluster.adjust_report = adjust_report;
    cluster.silent.extend([GRA_1, GRA_2]);
    let took = cluster.run_until("the failover", |cluster| {
        cluster.owner_node() != Some(GRA_1)
    });

    let targets = cluster.notices.iter().filter_map(|notice| match notice {
        Notice::LeadershipMoves { to, .. } => Some(*to),
        _ => None,
    });
    let mut targets: Vec<_> = targets.collect();
    targets.dedup();
    (took, targets)
}

#[test]
fn a_leader_yields_to_the_voter_that_still_reaches_the_owner() {
    let (took, targets) = lose_contact_with_gra(|report| {
        if report.node != WITNESS {
            report.peers_heard = [SBG_1, SBG_2, WITNESS].into();
        }
    });

    assert_eq!(targets, [WITNESS]);
    assert!(took < 4 * SECOND, "a failed transfer must end the wait");
}

#[test]
fn a_dead_owner_is_replaced_without_a_transfer_or_a_wait() {
    let (took, targets) = lose_contact_with_gra(|report| {
        report.peers_heard = [SBG_1, SBG_2, WITNESS].into();
    });

    assert_eq!(targets, []);
    assert!(took < SECOND / 2, "{took:?}");
}
