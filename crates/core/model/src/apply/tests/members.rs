//! Node ids and withdrawn certificates.

use super::specification::changed;
use super::{Cluster, Command, Effect, Event, Format, NodeId, Refusal, samples};
use crate::certificates::{REASON_LENGTH_MAX, WITHDRAWN_MAX};
use crate::spec::NodeSpec;

/// Returns another machine with the id of the first node.
fn copied() -> NodeSpec {
    let mut node = samples::spec().nodes[0].clone();
    node.name = "gra-9".parse().unwrap();
    node.peer = "127.0.9.9:7100".parse().unwrap();
    node.api = "127.0.9.9:7101".parse().unwrap();
    node.http = vec!["127.0.9.9:8080".parse().unwrap()];
    node
}

fn with_availability() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.state.format = Format::AVAILABILITY;
    cluster
}

#[test]
fn a_new_node_never_gets_the_id_of_a_member() {
    let mut cluster = with_availability();
    let in_use = Refusal::NodeIdInUse { id: NodeId(1), name: "gra-1".parse().unwrap() };
    assert_eq!(in_use.to_string(), "id 1 is gra-1: give the new node an id that was never used");
    cluster.refused(Command::PutNode { node: copied() }, &in_use);
    cluster.refused(changed(&cluster, |spec| spec.nodes[0] = copied()), &in_use);

    // Changing a node's address is still allowed, and so is renaming it in a whole specification.
    let moved = NodeSpec { name: samples::spec().nodes[0].name.clone(), ..copied() };
    cluster.done(Command::PutNode { node: moved });
    cluster.done(changed(&cluster, |spec| spec.nodes[0].name = "gra-9".parse().unwrap()));
}

#[test]
fn an_older_format_replaces_the_member_as_it_always_did() {
    let mut cluster = Cluster::new();
    assert!(cluster.state.format < Format::AVAILABILITY);
    cluster.done(Command::PutNode { node: copied() });
}

#[test]
fn a_withdrawal_is_idempotent_and_permanent() {
    let mut cluster = with_availability();
    let withdraw = |serial: &str| Command::WithdrawCertificate {
        serial: serial.parse().unwrap(),
        reason: "x".repeat(1_000),
    };
    let events = cluster.done(withdraw("a1"));
    assert!(matches!(&events[..], [Event::CertificateWithdrawn { serial, .. }] if serial.as_str() == "a1"));
    cluster.unchanged(withdraw("a1"));
    let kept = &cluster.state.withdrawn_certificates[&"a1".parse().unwrap()];
    assert_eq!(kept.reason.len(), REASON_LENGTH_MAX);

    for number in cluster.state.withdrawn_certificates.len()..WITHDRAWN_MAX {
        cluster.done(withdraw(&format!("b{number:x}")));
    }
    cluster.refused(withdraw("c1"), &Refusal::TooManyWithdrawn);
    assert_eq!(cluster.propose(withdraw("a1")).result, Ok(Effect::Unchanged));

    let mut older = Cluster::new();
    older.refused(withdraw("a1"), &Refusal::FormatTooNew(Format::AVAILABILITY));
}
