//! Changes to the specification on a running cluster.

use super::{
    Cluster, Command, Effect, Format, NodeId, OperationKind, Proposal, Refusal, WallTime, abort,
    begin, fence, ip, samples,
};
use crate::encoding::{decode_state, encode_state};
use crate::spec::{ClusterSpec, HumanDuration, NodeKind};
use crate::state::ticket_keys::{ROTATE_EVERY, TicketSecret};
use crate::state::{AHEAD_MAX, EARLIER_SPECS_BYTES_MAX, EARLIER_SPECS_MAX};
use crate::timing::LeaseBound;
use std::sync::Arc;
use std::time::Duration;

/// Returns a command that applies a changed copy of the specification in force.
pub(super) fn changed(cluster: &Cluster, change: impl FnOnce(&mut ClusterSpec)) -> Command {
    let mut spec = ClusterSpec::clone(cluster.state.spec.as_ref().unwrap());
    change(&mut spec);
    Command::ApplySpec {
        spec: Arc::new(spec),
    }
}

fn rename(spec: &mut ClusterSpec) {
    spec.floating_ips[0].name = "renamed".parse().unwrap();
}

#[test]
fn an_older_format_refuses_to_change_a_held_address() {
    let mut cluster = Cluster::in_format(Format::FIRST);
    cluster.move_to(OperationKind::Placement, 1);
    let held = Refusal::FloatingIpHeld(ip());
    assert!(
        held.to_string()
            .contains("apply a specification without it first")
    );

    cluster.refused(changed(&cluster, rename), &held);
    let other = "127.0.0.99".parse().ok();
    cluster.refused(
        changed(&cluster, |spec| spec.floating_ips[0].address = other),
        &held,
    );
    cluster.refused(
        changed(&cluster, |spec| spec.floating_ips[0].ports = vec![9_090]),
        &held,
    );

    // The other floating IP has no owner, but the address is not free.
    let give_away = |spec: &mut ClusterSpec| {
        let gone = spec.floating_ips.with_spares_mut().remove(0);
        spec.floating_ips[0].address = gone.address;
    };
    cluster.refused(changed(&cluster, give_away), &held);
    cluster.done(changed(&cluster, |spec| {
        spec.floating_ips[0].failback = crate::spec::Failback::Never;
    }));
}

#[test]
fn an_older_format_renames_an_address_only_after_its_release() {
    let mut cluster = Cluster::in_format(Format::FIRST);
    cluster.move_to(OperationKind::Placement, 1);
    let removed = cluster.state.spec.as_ref().unwrap().floating_ips[0].clone();
    cluster.done(changed(&cluster, |spec| {
        spec.floating_ips.with_spares_mut().remove(0);
    }));

    let mut renamed = removed.clone();
    renamed.name = "renamed".parse().unwrap();
    let with_renamed =
        |cluster: &Cluster| changed(cluster, |spec| spec.floating_ips.push(renamed.clone()));
    cluster.refused(with_renamed(&cluster), &Refusal::FloatingIpHeld(ip()));
    cluster.done(changed(&cluster, |spec| spec.policy.failovers_max = 7));

    let operation = cluster.begin(OperationKind::Placement, 1);
    assert!(cluster.owner().unwrap().revoked);
    cluster.refused(with_renamed(&cluster), &Refusal::FloatingIpHeld(ip()));
    let back = changed(&cluster, |spec| spec.floating_ips.push(removed));
    cluster.refused(
        back,
        &Refusal::FloatingIpMoving {
            ip: ip(),
            operation,
        },
    );
    cluster.done(fence(operation));
    cluster.done(abort(operation));
    cluster.done(with_renamed(&cluster));
}

#[test]
fn an_older_format_refuses_to_remove_an_address_that_is_being_moved() {
    let mut cluster = Cluster::in_format(Format::FIRST);
    let operation = cluster.begin(OperationKind::Placement, 1);
    let moving = Refusal::FloatingIpMoving {
        ip: ip(),
        operation,
    };
    cluster.refused(
        changed(&cluster, |spec| {
            spec.floating_ips.with_spares_mut().remove(0);
        }),
        &moving,
    );
    cluster.refused(changed(&cluster, rename), &moving);
    cluster.done(abort(operation));
    cluster.done(changed(&cluster, rename));
}

#[test]
fn omitting_a_node_does_not_remove_it() {
    let mut cluster = Cluster::new();
    let without = changed(&cluster, |spec| drop(spec.nodes.remove(1)));
    let missing = Refusal::NodeMissing(NodeId(2));
    assert!(missing.to_string().contains("members remove"));
    cluster.refused(without.clone(), &missing);
    cluster.done(Command::RetireNode { node: NodeId(2) });
    cluster.unchanged(without);
}

#[test]
fn invalid_member_changes_are_refused() {
    let mut cluster = Cluster::new();
    let node = |change: &dyn Fn(&mut crate::spec::NodeSpec)| {
        let mut node = samples::spec().nodes[1].clone();
        change(&mut node);
        Command::PutNode { node }
    };
    let wrong: [(&str, Command); 4] = [
        (
            "no site `nowhere`",
            node(&|node| node.site = "nowhere".parse().unwrap()),
        ),
        (
            "already used",
            node(&|node| node.peer = samples::spec().nodes[0].peer),
        ),
        (
            "stands for every address",
            node(&|node| node.http = vec!["0.0.0.0:8080".parse().unwrap()]),
        ),
        ("already used", node(&|node| node.id = NodeId(9))),
    ];

    for (problem, command) in wrong {
        let before = cluster.state.revision;
        let result = cluster.propose(command).result;
        let Err(refusal @ Refusal::SpecInvalid(_)) = &result else {
            panic!("{problem}: {result:?}")
        };
        assert!(refusal.to_string().contains(problem), "{refusal}");
        assert_eq!(cluster.state.revision, before);
    }

    let edge = node(&|node| node.kind = NodeKind::Edge);
    cluster.refused(edge, &Refusal::VoteKept(NodeId(2)));
    let edge = changed(&cluster, |spec| spec.nodes[1].kind = NodeKind::Edge);
    cluster.refused(edge, &Refusal::VoteKept(NodeId(2)));
}

#[test]
fn only_a_recovery_removes_the_last_possible_owner() {
    let mut cluster = Cluster::new();
    for node in [1, 2, 3] {
        cluster.done(Command::RetireNode { node: NodeId(node) });
    }

    let last = Command::RetireNode { node: NodeId(4) };
    let result = cluster.propose(last).result;
    assert!(
        matches!(&result, Err(Refusal::SpecInvalid(_))),
        "{result:?}"
    );

    cluster.done(Command::RetireLostNode { node: NodeId(4) });
}

#[test]
fn longer_leases_are_forgotten_only_under_the_specification_that_the_leader_saw() {
    let mut cluster = Cluster::new();
    let set_lease = |cluster: &mut Cluster, ms| {
        let lease = Some(HumanDuration(Duration::from_millis(ms)));
        cluster.done(changed(cluster, |spec| spec.timing.lease = lease));
        Command::ForgetLongerLeases {
            spec_changed: cluster.state.spec_changed(),
        }
    };

    let [_, outdated, _, current] = [5_000, 400, 4_000, 400].map(|ms| set_lease(&mut cluster, ms));
    assert_eq!(cluster.propose(outdated).result, Ok(Effect::Unchanged));
    assert_eq!(cluster.state.lease_bound().lease, Duration::from_secs(5));
    assert_eq!(cluster.propose(current).result, Ok(Effect::Done));
    assert_eq!(
        cluster.state.lease_bound().lease,
        Duration::from_millis(400)
    );
}

#[test]
fn the_longest_lease_outlives_the_specification_that_had_it() {
    let mut cluster = Cluster::new();
    let lease = |ms| {
        move |spec: &mut ClusterSpec| {
            spec.timing.lease = Some(HumanDuration(Duration::from_millis(ms)));
        }
    };
    cluster.done(changed(&cluster, lease(5_000)));

    let long = LeaseBound::of(&cluster.state.spec.as_ref().unwrap().timing());
    cluster.done(changed(&cluster, lease(400)));
    assert_eq!(cluster.state.lease_bound(), long);

    let restored = decode_state(&encode_state(&cluster.state)).unwrap();
    assert_eq!(restored.lease_bound(), long);

    // A state that predates this record falls back to its own specification.
    cluster.state.longest_lease = LeaseBound::default();
    let own = LeaseBound::of(&cluster.state.spec.as_ref().unwrap().timing());
    assert_eq!(cluster.state.lease_bound(), own);
    cluster.done(changed(&cluster, lease(350)));
    assert_eq!(cluster.state.lease_bound(), own);
}

#[test]
fn a_node_with_an_older_format_is_refused() {
    let mut cluster = Cluster::new();
    cluster.state.format = Format(2);
    let refusal = Refusal::FormatTooOld {
        node: NodeId(1),
        reads: Format(1),
        used: Format(2),
    };
    assert_eq!(
        refusal.to_string(),
        "node 1 reads format 1 at most, and the cluster uses 2: upgrade it"
    );
    let start = Command::RecordIncarnation {
        node: NodeId(1),
        incarnation: crate::ids::Incarnation(11),
        format_max: Format(1),
        version: String::new(),
    };
    cluster.refused(start, &refusal);
}

#[test]
fn pause_and_drain_deadlines_are_bounded() {
    let mut cluster = Cluster::new();
    let pause = |until| Command::Pause {
        until,
        reason: "update".to_owned(),
    };
    let drain = |deadline| Command::SetDrain {
        upstream: samples::upstream("gra-meet-1"),
        draining: true,
        deadline: Some(deadline),
    };

    // The next command is proposed at `wall + 10`.
    let last = |cluster: &Cluster| WallTime(cluster.wall + 10).plus(AHEAD_MAX);
    let late = |cluster: &Cluster| last(cluster).plus(Duration::from_millis(1));
    cluster.refused(pause(WallTime(u64::MAX)), &Refusal::TooFarAhead);
    cluster.refused(pause(late(&cluster)), &Refusal::TooFarAhead);
    cluster.refused(drain(late(&cluster)), &Refusal::TooFarAhead);
    cluster.done(pause(last(&cluster)));
    cluster.done(drain(last(&cluster)));
}

#[test]
fn session_writes_do_not_advance_the_state_clock() {
    let mut cluster = Cluster::new();
    let at = cluster.state.wall;
    let wrong = WallTime(2_000_000_000_000);
    let room = crate::ids::RoomKey([1; 16]);
    let token = cluster.state.session_token();
    let upstream = samples::upstream("gra-meet-1");
    let commands = [
        Command::PinRoom {
            room,
            upstream,
            replace: None,
            token,
        },
        Command::TouchRooms {
            rooms: vec![room],
            token,
        },
        Command::noop(),
    ];

    for command in commands {
        let proposal = Proposal {
            by: "node gra-2".to_owned(),
            ..Proposal::by_controller(wrong, command.clone())
        };
        assert!(cluster.apply(&proposal).result.is_ok());
        assert_eq!(cluster.state.wall, at, "{command:?}");
    }

    assert_eq!(cluster.state.sessions.pins[&room].touched, at);
    let by_leader = Proposal::by_controller(at.plus(AHEAD_MAX), Command::noop());
    cluster.apply(&by_leader);
    assert_eq!(cluster.state.wall, at.plus(AHEAD_MAX));
}

#[test]
fn a_graceful_stop_does_not_count_as_a_failure() {
    let mut cluster = Cluster::new();
    cluster.move_to(OperationKind::Placement, 1);
    let from = cluster.owner().map(|owner| owner.token);
    let Command::BeginOperation {
        ip,
        kind,
        evidence,
        target,
        target_incarnation,
        overrides,
        ..
    } = begin(OperationKind::Failover, from, 2)
    else {
        unreachable!()
    };

    let by = |reason| Command::BeginOperation {
        ip: ip.clone(),
        kind,
        reason,
        evidence: evidence.clone(),
        from,
        target,
        target_incarnation,
        detection: Duration::ZERO,
        is_attempt: false,
        overrides: overrides.clone(),
    };

    for (reason, counted) in [
        (crate::Reason::OwnerStopped, 0),
        (crate::Reason::OwnerReleased, 1),
    ] {
        cluster.done(by(reason));
        assert_eq!(
            cluster.state.automatic_failovers.len(),
            counted,
            "{reason:?}"
        );
        let operation = cluster.running().unwrap().id;
        cluster.done(abort(operation));
    }
}

#[test]
fn the_specification_history_is_kept_and_bounded() {
    let mut cluster = Cluster::new();
    let first = Arc::clone(cluster.state.spec.as_ref().unwrap());
    let applied_at = cluster.state.spec_revision;
    cluster.done(changed(&cluster, |spec| spec.policy.failovers_max = 7));

    let kept = cluster.state.earlier_specs.back().unwrap();
    assert_eq!(
        (&kept.spec, kept.revision, &*kept.replaced_by),
        (&first, applied_at, "controller")
    );

    for number in 0..2 * u32::try_from(EARLIER_SPECS_MAX).unwrap() {
        cluster.done(changed(&cluster, |spec| {
            spec.policy.failovers_max = 100 + number;
        }));
    }

    assert_eq!(cluster.state.earlier_specs.len(), EARLIER_SPECS_MAX);
    assert!(
        cluster
            .state
            .earlier_specs
            .iter()
            .is_sorted_by_key(|earlier| earlier.revision)
    );
    assert_eq!(
        decode_state(&encode_state(&cluster.state)).unwrap(),
        cluster.state
    );

    // A rollback is an ordinary change.
    let oldest = Arc::clone(&cluster.state.earlier_specs.front().unwrap().spec);
    cluster.done(Command::ApplySpec {
        spec: Arc::clone(&oldest),
    });
    assert_eq!(cluster.state.spec.as_ref(), Some(&oldest));
}

#[test]
fn the_specification_history_is_bounded_in_bytes() {
    let mut cluster = Cluster::new();
    for number in 0..20_u32 {
        cluster.done(changed(&cluster, |spec| {
            spec.routes[0].hosts = (0..4_000_u32)
                .map(|host| format!("host-{number}-{host}.example.org"))
                .collect();
        }));
    }

    let bytes: usize = cluster
        .state
        .earlier_specs
        .iter()
        .map(|earlier| crate::spec::to_json(&*earlier.spec).len())
        .sum();
    assert!(bytes <= EARLIER_SPECS_BYTES_MAX, "{bytes}");
    assert!((2..20).contains(&cluster.state.earlier_specs.len()));
}

#[test]
fn the_last_specification_is_kept_at_any_size() {
    for (format, kept) in [(Format(12), 0), (Format(13), 1)] {
        let mut cluster = Cluster::new();
        cluster.state.format = format;
        cluster.done(changed(&cluster, |spec| {
            spec.routes[0].hosts = (0..50_000)
                .map(|host| format!("host-{host}.example.org"))
                .collect();
        }));
        cluster.done(changed(&cluster, |spec| spec.policy.failovers_max = 7));
        assert_eq!(cluster.state.earlier_specs.len(), kept);
    }
}

#[test]
fn more_than_a_hundred_nodes_need_the_format_that_allows_them() {
    let mut cluster = Cluster::new();
    cluster.state.format = Format(12);
    let with_nodes = |cluster: &Cluster, count: usize| {
        changed(cluster, |spec| {
            let first = spec.nodes[0].clone();
            spec.nodes
                .extend((spec.nodes.len()..count).map(|n| crate::spec::NodeSpec {
                    id: NodeId(n as u64 + 1),
                    name: format!("edge-{n}").parse().unwrap(),
                    kind: NodeKind::Edge,
                    ..first.clone()
                }));
        })
    };

    cluster.done(with_nodes(&cluster, 100));
    let Command::ApplySpec { spec } = with_nodes(&cluster, 101) else {
        unreachable!()
    };
    let add = || Command::PutNode {
        node: spec.nodes[100].clone(),
    };
    cluster.refused(add(), &Refusal::FormatTooNew(Format(13)));

    cluster.state.format = Format(13);
    let result = cluster.propose(add()).result;
    assert!(!matches!(result, Err(Refusal::FormatTooNew(_))));
}

#[test]
fn an_older_format_keeps_no_specification_history() {
    let mut cluster = Cluster::in_format(Format::FIRST);
    cluster.done(changed(&cluster, |spec| spec.policy.failovers_max = 7));
    assert!(cluster.state.earlier_specs.is_empty());
}

#[test]
fn ticket_keys_rotate_only_when_due() {
    let mut cluster = Cluster::new();
    let secret = |byte: u8| TicketSecret::new([byte; 32]);
    let rotate = |byte: u8| Command::RotateTicketKey {
        secret: secret(byte),
    };
    cluster.done(rotate(1));
    cluster.unchanged(rotate(2));
    for byte in 3..8 {
        cluster.wall += u64::try_from(ROTATE_EVERY.as_millis()).unwrap();
        cluster.done(rotate(byte));
        cluster.unchanged(rotate(byte));
    }

    let kept: Vec<_> = cluster
        .state
        .ticket_keys
        .iter()
        .map(|key| key.secret.clone())
        .collect();
    assert_eq!(kept, [secret(5), secret(6), secret(7)]);
    assert_eq!(
        decode_state(&encode_state(&cluster.state)).unwrap(),
        cluster.state
    );
}
