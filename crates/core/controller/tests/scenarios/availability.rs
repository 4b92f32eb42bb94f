//! No precautionary rule leaves an address unserved, and no address moves in circles.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip};
use std::time::Duration;
use twinsite_controller::{Alarm, Notice, Obstacle, OperatorAction, ReleaseSource};
use twinsite_model::spec::{Failback, ProviderKind};
use twinsite_model::{Command, Format, Incarnation, NodeId, Reason};

const SECOND: Duration = Duration::from_secs(1);
const CANDIDATES: [NodeId; 4] = [GRA_1, GRA_2, SBG_1, SBG_2];

/// Returns the nodes that got the address since history entry `from`, in order.
fn owners_since(cluster: &Cluster, from: usize) -> Vec<NodeId> {
    cluster
        .core
        .state
        .history
        .iter()
        .skip(from)
        .map(|operation| operation.target)
        .collect()
}

#[test]
fn a_site_without_healthy_upstreams_replaces_a_lost_site() {
    let mut cluster = Cluster::new(|_| {});
    cluster.fail_upstreams("sbg");
    cluster.run(2 * SECOND);
    cluster.silent.extend([GRA_1, GRA_2]);
    let took = cluster.run_until("the next owner", |cluster| {
        cluster.owner_node() != Some(GRA_1)
    });
    assert!(took < cluster.wait() + SECOND, "{took:?}");
    assert!([SBG_1, SBG_2].contains(&cluster.owner_node().unwrap()));
}

#[test]
fn first_placement_waits_a_bounded_time_for_readiness() {
    let mut cluster = Cluster::unplaced(|_| {});
    cluster.unprobed.extend(CANDIDATES);
    cluster.run(3 * SECOND);
    assert_eq!(cluster.owner_node(), None);
    cluster.unprobed.remove(&SBG_2);
    cluster.run(SECOND / 2);
    cluster.unprobed.clear();
    cluster.run_until("an owner", Cluster::is_settled);
    assert_eq!(
        cluster.owner_node(),
        Some(GRA_1),
        "the preferred node, not the fastest one"
    );

    let mut cluster = Cluster::unplaced(|_| {});
    cluster.unprobed.extend(CANDIDATES);
    let took = cluster.run_until("an owner", Cluster::is_settled);
    assert!((4 * SECOND..=11 * SECOND).contains(&took), "{took:?}");
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn an_address_no_node_can_hold_is_retried_with_back_off() {
    let mut cluster = Cluster::new(|_| {});
    let before = cluster.core.state.history.len();
    cluster.unable.extend(CANDIDATES);
    cluster.run(4 * SECOND);

    let tried = owners_since(&cluster, before);
    assert_eq!(
        tried,
        [GRA_2, SBG_1, SBG_2, GRA_1],
        "after a failure the other site is next"
    );

    cluster.run(60 * SECOND);
    let tried = owners_since(&cluster, before).len();
    assert!((4..=20).contains(&tried), "{tried} moves in a minute");

    let alarm = Alarm::NotServed {
        ip: ip(),
        obstacle: Obstacle::OwnersFailed { applied: None },
    };
    assert!(
        cluster.notices.contains(&Notice::AlarmRaised(alarm)),
        "{:?}",
        cluster.notices
    );

    // One node can hold it again: it gets the address in the next round and keeps it.
    cluster.unable.remove(&GRA_2);
    cluster.run_until("an owner that holds it", |cluster| {
        cluster.owner_node() == Some(GRA_2) && cluster.is_settled()
    });
    cluster.run(10 * SECOND);
    assert_eq!(cluster.owner_node(), Some(GRA_2));
}

#[test]
fn a_changed_specification_resets_the_back_off() {
    let mut cluster = Cluster::new(|_| {});
    cluster.unable.extend(CANDIDATES);
    cluster.run(30 * SECOND);
    cluster.unable.clear();

    let mut spec = twinsite_model::ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
    spec.floating_ips[0].failback = Failback::Never;
    cluster
        .request(OperatorAction::Propose(Command::ApplySpec {
            spec: spec.into(),
        }))
        .unwrap();
    let took = cluster.run_until("an owner that holds it", Cluster::is_settled);
    assert!(took < 2 * SECOND, "{took:?}");
}

#[test]
fn an_unreachable_address_moves_to_a_reachable_node() {
    let mut cluster = Cluster::new(|_| {});
    cluster.unreachable.insert(GRA_1);
    let took = cluster.run_until("the move", |cluster| cluster.owner_node() != Some(GRA_1));
    assert!((3 * SECOND..5 * SECOND).contains(&took), "{took:?}");

    cluster.run_until("the end of the move", Cluster::is_settled);
    let last = cluster.core.state.history.back().unwrap();
    assert_eq!(last.reason, Reason::Unreachable);

    cluster.run(30 * SECOND);
    assert_eq!(
        cluster.core.state.history.back().unwrap().reason,
        Reason::Unreachable,
        "it stays there"
    );
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn an_unreachable_routed_address_moves_once_an_hour() {
    let mut cluster = Cluster::new(|spec| spec.floating_ips[0].provider = ProviderKind::Ovh);
    cluster.run(5 * SECOND);
    cluster.unreachable.extend(CANDIDATES);
    let took = cluster.run_until_within("the move", 70 * SECOND, |cluster| {
        cluster.owner_node() != Some(GRA_1)
    });
    assert!(took > 60 * SECOND, "{took:?}");
    cluster.run_until("the end of the move", Cluster::is_settled);
    let owner = cluster.owner();
    cluster.run(observation(10));
    assert_eq!(cluster.owner(), owner);
}

#[test]
fn an_address_leaves_an_owner_with_an_expired_certificate() {
    let mut cluster = Cluster::new(|_| {});
    cluster.expired.extend([GRA_1, GRA_2]);
    let took = cluster.run_until("the move", |cluster| cluster.owner_node() != Some(GRA_1));
    assert!((3 * SECOND..5 * SECOND).contains(&took), "{took:?}");
    cluster.run_until("the end of the move", Cluster::is_settled);
    assert_eq!(cluster.owner_node(), Some(SBG_1));
    cluster.expired.extend(CANDIDATES);
    let owner = cluster.owner();
    cluster.run(60 * SECOND);
    assert_eq!(cluster.owner(), owner, "no node is better");
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn leadership_stays_while_an_address_is_unreachable() {
    let mut cluster = Cluster::new(|_| {});
    cluster.run(6 * SECOND);
    assert!(cluster.transfers > 0, "another node is a better leader");
    let mut cluster = Cluster::new(|_| {});
    cluster.unreachable.insert(GRA_1);
    cluster.run(2 * SECOND);
    cluster.elect();
    cluster.run_until("the move", |cluster| cluster.owner_node() != Some(GRA_1));
    assert_eq!(cluster.transfers, 0);

    cluster.unreachable.extend(CANDIDATES);
    cluster.run(60 * SECOND);
    cluster.transfers = 0;
    cluster.run(30 * SECOND);
    assert!(
        cluster.transfers > 0,
        "an address that is reached nowhere does not keep leadership in place"
    );
}

#[test]
fn successive_host_losses_are_not_a_crash_loop() {
    let mut cluster = Cluster::new(|_| {});
    cluster.are_silent_hosts_off = true;
    for _ in 0..3 {
        let owner = cluster.owner_node().unwrap();
        cluster.silent.insert(owner);
        let took = cluster.run_until("the next owner", |cluster| {
            cluster.owner_node() != Some(owner) && cluster.is_settled()
        });
        assert!(took < 3 * SECOND, "{took:?}");
    }
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn an_address_unreachable_everywhere_tries_each_node_once_in_a_round() {
    let mut cluster = Cluster::new(|_| {});
    let before = cluster.core.state.history.len();
    cluster.unreachable.extend(CANDIDATES);
    cluster.run(60 * SECOND);
    assert_eq!(owners_since(&cluster, before).len(), 3);
    cluster.run(observation(4));
    assert_eq!(
        owners_since(&cluster, before).len(),
        7,
        "the third round waits for four minutes"
    );
}

#[test]
fn an_address_that_was_never_reachable_does_not_move() {
    let mut cluster = Cluster::unplaced(|_| {});
    cluster.unreachable.extend(CANDIDATES);
    cluster.run_until("the placement", Cluster::is_settled);
    let owner = cluster.owner();
    cluster.run(60 * SECOND);
    assert_eq!(cluster.owner(), owner);
}

/// Crashes three owners in a row, and returns the time until the next owner. `missing` is silent
/// during the last crash.
fn downtime_after_crashes(mut cluster: Cluster, missing: Option<NodeId>) -> Duration {
    let mut crash = |missing: Option<NodeId>| {
        cluster.silent.extend(missing);
        cluster.run(SECOND / 2);
        let owner = cluster.owner().unwrap();
        cluster.silent.insert(owner.node);
        cluster.release(&ip(), &owner, ReleaseSource::Guardian);

        let took = cluster.run_until("the next owner", |cluster| {
            cluster.owner_node() != Some(owner.node) && cluster.is_settled()
        });

        // The crashed node restarts, so that only the last owner and `missing` are silent.
        cluster.silent.remove(&owner.node);
        cluster.record_incarnation(owner.node, owner.incarnation.0 + 1);
        took
    };
    assert!(crash(None) < SECOND && crash(None) < SECOND);
    crash(missing)
}

fn with_another_version(node: NodeId) -> Cluster {
    let mut cluster = Cluster::new(|_| {});
    let incarnation = Incarnation(900);
    let version = "0.0.1-other".to_owned();
    cluster.commit(Command::RecordIncarnation {
        node,
        incarnation,
        format_max: Format::NEWEST,
        version,
    });
    cluster
}

#[test]
fn a_crash_loop_does_not_wait_for_the_same_version() {
    let took = downtime_after_crashes(Cluster::new(|_| {}), Some(SBG_2));
    assert!(took < SECOND, "{took:?}");
}

#[test]
fn a_crash_loop_waits_for_a_candidate_with_another_version() {
    let took = downtime_after_crashes(with_another_version(SBG_2), Some(SBG_2));
    assert!((25 * SECOND..31 * SECOND).contains(&took), "{took:?}");
}

#[test]
fn a_crash_loop_does_not_wait_for_a_witness() {
    let took = downtime_after_crashes(with_another_version(WITNESS), Some(WITNESS));
    assert!(took < SECOND, "{took:?}");
}

#[test]
fn a_node_that_cannot_receive_gets_no_address() {
    let mut cluster = Cluster::new(|spec| spec.floating_ips[0].failback = Failback::Manual);
    cluster.deaf.insert(GRA_2);
    cluster.run(2 * SECOND);
    cluster.record_incarnation(WITNESS, 501);
    cluster.run(2 * SECOND);
    cluster.silent.insert(GRA_1);
    cluster.run_until("the next owner", |cluster| {
        cluster.owner_node() != Some(GRA_1)
    });
    assert_eq!(
        cluster.owner_node(),
        Some(SBG_1),
        "gra-2 is nearer, and does not hear what is agreed"
    );

    let alarm = |notice: &Notice| matches!(notice, Notice::AlarmRaised(Alarm::NoStandby { .. }));
    assert!(!cluster.notices.iter().any(alarm));
    assert!(Incarnation(501) <= cluster.core.state.nodes[&WITNESS].incarnation);
}

#[test]
fn clients_veto_a_move_only_at_the_silent_port() {
    let mut cluster = Cluster::new(|_| {});
    cluster.unreachable.insert(GRA_1);
    cluster.client_port = Some(80);
    cluster.run(30 * SECOND);
    assert_eq!(
        cluster.owner_node(),
        Some(GRA_1),
        "only the observers are blocked"
    );

    cluster.client_port = Some(443);
    let took = cluster.run_until("the move", |cluster| cluster.owner_node() != Some(GRA_1));
    assert!(took < 5 * SECOND, "{took:?}");
}

#[test]
fn a_formerly_unreachable_node_replaces_a_lost_owner_promptly() {
    let mut cluster = Cluster::new(|spec| spec.floating_ips[0].sites.truncate(1));
    cluster.unreachable.insert(GRA_1);
    cluster.run_until("the move", |cluster| {
        cluster.owner_node() == Some(GRA_2) && cluster.is_settled()
    });
    cluster.unreachable.clear();
    cluster.silent.insert(GRA_2);
    let took = cluster.run_until("the failover", |cluster| {
        cluster.owner_node() == Some(GRA_1)
    });
    assert!(took < cluster.wait() + SECOND, "{took:?}");
}

#[test]
fn a_repaired_node_gets_an_unserved_address_without_a_pause() {
    let mut cluster = Cluster::new(|_| {});
    cluster.unable.extend(CANDIDATES);
    cluster.expired.extend(CANDIDATES);
    cluster.run(45 * SECOND);
    cluster.unable.remove(&SBG_1);
    cluster.expired.remove(&SBG_1);
    let before = cluster.owner();
    let took = cluster.run_until("the move", |cluster| cluster.owner() != before);
    assert_eq!(cluster.owner_node(), Some(SBG_1));
    assert!(took < SECOND, "{took:?}");
}

/// Time for which a test watches that no move happens. Only a strict run watches for more than two
/// minutes.
fn observation(minutes: u32) -> Duration {
    60 * SECOND
        * if twinsite_test_support::is_strict() {
            minutes
        } else {
            2
        }
}
