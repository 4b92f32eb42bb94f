//! Changes in format 9: the breaker, failed owners, and specifications that change addresses while
//! they are held.

use super::specification::changed;
use super::{Cluster, Command, Format, NodeId, OperationKind, Refusal, abort, begin, fence, ip};
use crate::command::Proposal;
use crate::encoding::{decode_state, encode_state};
use crate::ids::{FloatingIpName, Incarnation, OperationId};
use crate::operation::{Outcome, Reason, Step, StepResult};
use crate::spec::FloatingIpSpec;
use crate::time::WallTime;

/// A cluster with the address at node 1.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.move_to(OperationKind::Placement, 1);
    cluster
}

fn in_force(cluster: &Cluster, name: &FloatingIpName) -> Option<FloatingIpSpec> {
    cluster
        .state
        .spec
        .as_ref()
        .unwrap()
        .floating_ip(name)
        .cloned()
}

/// The controller's command to move the address for this reason.
fn move_for(cluster: &Cluster, reason: Reason, target: u64) -> Command {
    let from = cluster.owner().map(|owner| owner.token);
    let mut command = begin(OperationKind::Failover, from, target);
    if let Command::BeginOperation {
        reason: of,
        target_incarnation,
        ..
    } = &mut command
    {
        *of = reason;
        *target_incarnation = cluster.state.nodes[&NodeId(target)].incarnation;
    }
    command
}

/// Moves the address to a new owner for this reason. `served`: the move is verified from outside.
fn replace(cluster: &mut Cluster, reason: Reason, target: u64, served: bool) {
    cluster.done(move_for(cluster, reason, target));
    let operation = cluster.running().unwrap().id;
    cluster.done(fence(operation));
    cluster.done(Command::Assign {
        ip: ip(),
        operation,
    });
    end(cluster, operation, served);
}

fn end(cluster: &mut Cluster, operation: OperationId, served: bool) {
    let outcome = if served {
        Outcome::Verified
    } else {
        Outcome::Unverified
    };

    let finish = Command::FinishStep {
        ip: ip(),
        operation,
        step: Step::Observe,
        result: StepResult::Done,
        detail: String::new(),
    };
    cluster.done(finish);
    cluster.done(Command::CloseOperation {
        ip: ip(),
        operation,
        outcome,
    });
}

#[test]
fn the_breaker_never_holds_back_the_replacement_of_a_lost_owner() {
    let mut cluster = cluster();
    for lost in 0..6 {
        let (from, to) = if lost % 2 == 0 { (1, 2) } else { (2, 1) };
        replace(&mut cluster, Reason::OwnerSilent, to, true);
        cluster.done(Command::RecordIncarnation {
            node: NodeId(from),
            incarnation: Incarnation(100 + lost),
            format_max: Format::NEWEST,
            version: "0.1.0".to_owned(),
        });
    }

    let prudence = move_for(&cluster, Reason::SiteUnhealthy, 2);
    let result = cluster.propose(prudence).result;
    assert!(
        matches!(result, Err(Refusal::BreakerOpen { .. })),
        "{result:?}"
    );
    replace(&mut cluster, Reason::OwnerReleased, 2, true);
}

#[test]
fn a_lost_node_counts_as_one_failover() {
    let mut cluster = cluster();
    let other: FloatingIpName = cluster.state.spec.as_ref().unwrap().floating_ips[1]
        .name
        .clone();

    // The second address is placed at the same node, by the same journal.
    let first = cluster.state.floating_ips[&ip()].clone();
    cluster.state.floating_ips.insert(other.clone(), first);
    cluster.done(move_for(&cluster, Reason::OwnerSilent, 2));

    let mut second = move_for(&cluster, Reason::OwnerSilent, 2);
    if let Command::BeginOperation { ip, .. } = &mut second {
        *ip = other;
    }
    cluster.done(second);
    assert_eq!(cluster.state.automatic_failovers.len(), 1);
}

#[test]
fn a_failed_owner_is_remembered_until_a_change_or_success() {
    let mut cluster = cluster();
    replace(&mut cluster, Reason::OwnerSilent, 2, false);
    replace(&mut cluster, Reason::OwnerStopped, 3, false);
    let failed = |cluster: &Cluster| cluster.state.floating_ips[&ip()].failed_owners.clone();
    let incarnation = cluster.state.nodes[&NodeId(2)].incarnation;
    assert!(
        failed(&cluster).contains(NodeId(2), incarnation),
        "{:?}",
        failed(&cluster)
    );
    assert!(!failed(&cluster).contains(NodeId(2), Incarnation(incarnation.0 + 1)));
    let restored = decode_state(&encode_state(&cluster.state)).unwrap();
    assert_eq!(restored, cluster.state);
    cluster.done(changed(&cluster, |spec| spec.policy.failovers_max = 9));
    assert!(failed(&cluster).incarnations.is_empty());

    replace(&mut cluster, Reason::OwnerStopped, 2, true);
    assert!(
        !failed(&cluster).incarnations.is_empty(),
        "node 3 was never seen from outside"
    );
    replace(&mut cluster, Reason::OwnerSilent, 3, true);
    assert!(failed(&cluster).incarnations.is_empty(), "node 2 served");
}

#[test]
fn a_manual_move_clears_failed_owners() {
    let mut cluster = cluster();
    replace(&mut cluster, Reason::OwnerSilent, 2, false);
    replace(&mut cluster, Reason::OwnerStopped, 3, false);
    let command = move_for(&cluster, Reason::Operator, 1);
    let by_hand = Proposal {
        by: "operator anna".to_owned(),
        ..Proposal::by_controller(WallTime(9_000), command)
    };
    assert!(cluster.apply(&by_hand).result.is_ok());
    assert!(
        cluster.state.floating_ips[&ip()]
            .failed_owners
            .incarnations
            .is_empty()
    );
}

#[test]
fn a_removed_address_stays_until_it_is_fenced() {
    let mut cluster = cluster();
    let without = changed(&cluster, |spec| {
        spec.floating_ips.with_spares_mut().remove(0);
    });
    cluster.done(without.clone());
    assert!(
        in_force(&cluster, &ip()).is_some(),
        "its owner still answers"
    );
    assert!(
        cluster
            .state
            .wanted_spec()
            .unwrap()
            .floating_ip(&ip())
            .is_none()
    );

    cluster.unchanged(without);
    cluster.done(move_for(&cluster, Reason::Reconfigured, 1));
    let operation = cluster.running().unwrap().id;
    let before = cluster.state.spec_changed();
    cluster.done(fence(operation));
    assert!(in_force(&cluster, &ip()).is_none());
    assert!(
        cluster.state.spec_changed() > before,
        "nodes look at the specification again"
    );

    cluster.refused(
        Command::Assign {
            ip: ip(),
            operation,
        },
        &Refusal::UnknownFloatingIp(ip()),
    );
    cluster.done(abort(operation));
    assert_eq!(
        (cluster.owner(), cluster.state.pending_spec.as_ref()),
        (None, None)
    );
}

#[test]
fn a_renamed_address_waits_for_the_fence() {
    let mut cluster = cluster();
    let renamed: FloatingIpName = "renamed".parse().unwrap();
    let other: FloatingIpName = "other".parse().unwrap();
    cluster.done(changed(&cluster, |spec| {
        let mut new = spec.floating_ips[0].clone();
        new.name = "other".parse().unwrap();
        new.address = "127.0.0.99".parse().ok();
        spec.floating_ips[0].name = "renamed".parse().unwrap();
        spec.floating_ips.push(new);
    }));
    assert!(in_force(&cluster, &ip()).is_some() && in_force(&cluster, &renamed).is_none());
    assert!(
        in_force(&cluster, &other).is_some(),
        "a free address is added immediately"
    );

    cluster.done(move_for(&cluster, Reason::Reconfigured, 1));
    let operation = cluster.running().unwrap().id;
    cluster.done(fence(operation));
    assert!(in_force(&cluster, &ip()).is_none() && in_force(&cluster, &renamed).is_some());
}

#[test]
fn a_rollback_during_a_move_clears_the_pending_specification() {
    let mut cluster = cluster();
    let before = changed(&cluster, |_| {});
    let moved = "127.0.0.99".parse().ok();
    cluster.done(changed(&cluster, |spec| {
        spec.floating_ips[0].address = moved;
    }));
    assert_ne!(in_force(&cluster, &ip()).unwrap().address, moved);

    cluster.done(move_for(&cluster, Reason::Reconfigured, 1));
    cluster.done(before);
    assert_eq!(cluster.state.pending_spec, None);

    let operation = cluster.running().unwrap().id;
    cluster.done(fence(operation));
    assert_ne!(in_force(&cluster, &ip()).unwrap().address, moved);
}

#[test]
fn ports_of_a_held_address_change_immediately() {
    let mut cluster = cluster();
    cluster.done(changed(&cluster, |spec| {
        spec.floating_ips[0].ports.push(8_443);
    }));
    assert!(in_force(&cluster, &ip()).unwrap().ports.contains(&8_443));
    assert_eq!(cluster.state.pending_spec, None);
}

#[test]
fn members_change_while_a_specification_is_pending() {
    let mut cluster = cluster();
    cluster.done(changed(&cluster, |spec| {
        spec.floating_ips.with_spares_mut().remove(0);
    }));
    cluster.done(Command::RetireNode { node: NodeId(4) });
    let wanted = cluster.state.wanted_spec().unwrap();
    let spec = cluster.state.spec.as_ref().unwrap();
    assert!(wanted.floating_ip(&ip()).is_none() && wanted.node(NodeId(4)).is_none());
    assert!(spec.floating_ip(&ip()).is_some() && spec.node(NodeId(4)).is_none());
}
