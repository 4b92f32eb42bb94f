//! Fixed entrances during maintenance.

use super::{Cluster, Command, Format, NodeId, Proposal, Refusal};
use crate::spec::{stored_from_toml, validate};
use crate::state::State;
use crate::time::WallTime;
use std::sync::Arc;

/// Returns a cluster with the fixed entrance `second` at node 3.
fn with_entrance(format: Format) -> Cluster {
    let example = include_str!("../../../../../../deploy/example/cluster.toml");
    let entrance = "[[floating_ip]]\nname = 'second'\njoins = 'public'\n\
        address = '2001:db8::2'\nprovider = 'fixed'\nnode = 'sbg-1'";
    let wanted = stored_from_toml(&format!("{example}\n{entrance}")).unwrap();

    let mut cluster = Cluster {
        state: State::default(),
        index: 0,
        wall: 1_000,
    };
    cluster.state.format = format;
    cluster.done(Command::ApplySpec {
        spec: Arc::new(wanted),
    });
    cluster
}

fn close(is_manual: bool, keeps_connections: bool) -> Command {
    Command::CloseEntrance {
        ip: "second".parse().unwrap(),
        why: String::new(),
        is_manual,
        keeps_connections,
    }
}

#[test]
fn an_entrance_waits_for_the_replacement_of_its_node() {
    let retire = Proposal {
        by: "alice".to_owned(),
        ..Proposal::by_controller(WallTime(2_000), Command::RetireNode { node: NodeId(3) })
    };
    let released = with_entrance(Format(17)).apply(&retire);
    assert!(matches!(released.result, Err(Refusal::SpecInvalid(_))));

    let mut cluster = with_entrance(Format(18));
    let mut node = cluster.state.wanted_spec().unwrap().nodes[2].clone();
    cluster.apply(&retire).result.unwrap();
    let for_hosts = cluster.state.wanted_spec().unwrap().without_orphans();
    assert_eq!(validate::check(&for_hosts), []);

    node.id = NodeId(6);
    cluster.done(Command::PutNode { node });
    let spec = cluster.state.wanted_spec().unwrap();
    assert!(spec.is_candidate(&spec.floating_ips[1], NodeId(6)));
}

#[test]
fn only_an_operator_ends_the_connections_of_a_draining_entrance() {
    let second = "second".parse().unwrap();

    let mut cluster = with_entrance(Format(18));
    cluster.done(close(true, true));
    cluster.unchanged(close(true, true));
    cluster.unchanged(close(false, false));
    assert!(cluster.state.is_entrance_draining(&second));

    cluster.done(close(true, false));
    cluster.unchanged(close(true, true));
    assert!(!cluster.state.is_entrance_draining(&second));
}
