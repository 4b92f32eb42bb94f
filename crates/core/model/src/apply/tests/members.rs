//! Node ids and withdrawn certificates.

use super::specification::changed;
use super::{Cluster, Command, Effect, Event, Format, NodeId, Proposal, Refusal, samples};
use crate::certificates::{REASON_LENGTH_MAX, WITHDRAWN_MAX};
use crate::spec::{self, ClusterSpec, NodeSpec, RedisServerSpec};
use std::net::SocketAddr;
use std::sync::Arc;

/// Returns another machine with the id of the first node.
fn copied() -> NodeSpec {
    let mut node = samples::spec().nodes[0].clone();
    node.name = "gra-9".parse().unwrap();
    node.peer = "127.0.9.9:7100".parse().unwrap();
    node.api = "127.0.9.9:7101".parse().unwrap();
    node.http = vec!["127.0.9.9:8080".parse().unwrap()];
    node
}

#[test]
fn a_new_node_never_gets_the_id_of_a_member() {
    let mut cluster = Cluster::new();
    let in_use = Refusal::NodeIdInUse {
        id: NodeId(1),
        name: "gra-1".parse().unwrap(),
    };
    assert_eq!(
        in_use.to_string(),
        "id 1 is gra-1: give the new node an id that was never used"
    );
    cluster.refused(Command::PutNode { node: copied() }, &in_use);
    cluster.refused(changed(&cluster, |spec| spec.nodes[0] = copied()), &in_use);

    // Changing a node's address is still allowed, and so is renaming it in a whole specification.
    let moved = NodeSpec {
        name: samples::spec().nodes[0].name.clone(),
        ..copied()
    };
    cluster.done(Command::PutNode { node: moved });
    cluster.done(changed(&cluster, |spec| {
        spec.nodes[0].name = "gra-9".parse().unwrap();
    }));
}

#[test]
fn an_older_format_replaces_the_member_as_it_always_did() {
    let mut cluster = Cluster::in_format(Format::FIRST);
    cluster.done(Command::PutNode { node: copied() });
    let mut expected = samples::spec().nodes;
    expected[0] = copied();
    assert_eq!(cluster.state.spec.unwrap().nodes, expected);
}

#[test]
fn a_withdrawal_is_idempotent_and_permanent() {
    let mut cluster = Cluster::new();
    let withdraw = |serial: &str| Command::WithdrawCertificate {
        serial: serial.parse().unwrap(),
        reason: "x".repeat(1_000),
    };
    let events = cluster.done(withdraw("a1"));
    assert!(
        matches!(&events[..], [Event::CertificateWithdrawn { serial, .. }] if serial.as_str() == "a1")
    );
    cluster.unchanged(withdraw("a1"));
    let kept = &cluster.state.withdrawn_certificates[&"a1".parse().unwrap()];
    assert_eq!(kept.reason.len(), REASON_LENGTH_MAX);

    for number in cluster.state.withdrawn_certificates.len()..WITHDRAWN_MAX {
        cluster.done(withdraw(&format!("b{number:x}")));
    }
    cluster.refused(withdraw("c1"), &Refusal::TooManyWithdrawn);
    assert_eq!(
        cluster.propose(withdraw("a1")).result,
        Ok(Effect::Unchanged)
    );
}

#[test]
fn a_removed_node_keeps_its_name() {
    for (format, name) in [(Format(15), "node 2"), (Format(16), "gra-2")] {
        let mut cluster = Cluster::new();
        cluster.state.format = format;
        cluster.done(Command::RetireNode { node: NodeId(2) });
        assert_eq!(cluster.state.node_name(NodeId(2)), name);
    }
}

/// Returns a command that changes the members or their Redis servers. The cluster may refuse it.
fn member_command(
    known: &ClusterSpec,
    step: u64,
    (kind, pick): (u8, usize),
) -> (Command, &'static str) {
    let first = samples::spec().nodes;
    let model = &first[pick % first.len()];
    let member = known
        .nodes
        .get(pick % known.nodes.len().max(1))
        .unwrap_or(model);

    let mut spec = known.clone();
    match kind {
        0 => return (Command::RetireNode { node: member.id }, "admin ada"),
        // A forced recovery removes nodes without validation.
        1 if known.nodes.len() > 1 => {
            return (Command::RetireLostNode { node: member.id }, "node sbg-1");
        }
        1 | 2 => {
            return (
                Command::PutNode {
                    node: NodeSpec {
                        id: NodeId(100 + step),
                        ..model.clone()
                    },
                },
                "admin ada",
            );
        }
        3 => {
            let address = SocketAddr::new(member.peer.ip(), 6_380);
            spec.redis.servers.push(RedisServerSpec {
                node: member.name.clone(),
                address,
            });
        }
        4 => drop(spec.redis.servers.pop()),
        _ => spec.policy.failovers_max = u32::try_from(pick % 5).unwrap(),
    }

    // The API validates a specification before it proposes it.
    let spec = spec::successor_from_json(&spec::to_json(&spec), Some(known))
        .unwrap_or_else(|_| known.clone());
    (
        Command::ApplySpec {
            spec: Arc::new(spec),
        },
        "admin ada",
    )
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(48))]

    #[test]
    fn a_shown_specification_parses_and_applies_without_a_change(
        steps in proptest::collection::vec((0..6_u8, 0..60_usize), 1..16),
    ) {
        let mut cluster = Cluster::new();
        for (step, choice) in (0..).zip(steps) {
            let (command, by) = member_command(cluster.state.wanted_spec().unwrap(), step, choice);
            let proposal = Proposal { by: by.to_owned(), ..Proposal::by_controller(cluster.state.wall, command) };
            cluster.apply(&proposal);

            let agreed = Arc::clone(cluster.state.wanted_spec().unwrap());
            let shown = spec::to_toml(&spec::stored_from_json(&spec::to_json(&*agreed)).unwrap()).unwrap();
            let sent = spec::to_json(&spec::successor_from_toml(&shown, Some(&agreed)).unwrap());
            let received = spec::successor_from_json(&sent, Some(&agreed)).unwrap();
            cluster.unchanged(Command::ApplySpec { spec: Arc::new(received) });
        }
    }
}

#[test]
fn only_the_cluster_may_leave_a_server_without_its_node() {
    let mut lost = samples::spec();
    let address = "127.0.9.9:6380".parse().unwrap();
    lost.redis.servers.push(RedisServerSpec {
        node: "gra-9".parse().unwrap(),
        address,
    });

    let text = spec::to_toml(&lost).unwrap();
    assert!(
        spec::successor_from_toml(&text, Some(&samples::spec())).is_err(),
        "a misspelt name"
    );
    assert_eq!(
        spec::successor_from_toml(&text, Some(&lost))
            .unwrap()
            .without_orphans(),
        samples::spec()
    );
}

#[test]
fn an_exclusion_exposes_the_shared_secrets_from_its_format_on() {
    let withdraw = Command::WithdrawCertificate {
        serial: "b7".parse().unwrap(),
        reason: String::new(),
    };

    for command in [withdraw, Command::RetireNode { node: NodeId(4) }] {
        for format in [Format(16), Format(17)] {
            let mut cluster = Cluster::new();
            cluster.state.format = format;
            cluster.state.acme = samples::state_with_acme().acme;
            cluster.done(Command::RotateTicketKey {
                secret: crate::TicketSecret::new([1; 32]),
            });
            cluster.done(command.clone());

            let is_exposed = cluster
                .state
                .acme
                .accounts
                .values()
                .any(|account| account.is_key_exposed);
            assert_eq!(
                [cluster.state.ticket_keys.is_empty(), is_exposed],
                [format == Format(17); 2]
            );
        }
    }
}
