//! Tests of addresses that are removed from the specification or changed in it.

use crate::cluster::{Cluster, GRA_1, WITNESS};
use std::time::Duration;
use twinsite_controller::OperatorAction;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterSpec, Command, FloatingIpName, Reason};

fn with(cluster: &Cluster, ips: &[FloatingIpSpec]) -> OperatorAction {
    let mut spec = ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
    spec.floating_ips = ips.to_vec().into();
    OperatorAction::Propose(Command::ApplySpec { spec: spec.into() })
}

/// Returns the address under its own name and under another one.
fn names(cluster: &Cluster) -> (FloatingIpSpec, FloatingIpSpec) {
    let known = cluster.core.state.spec.as_ref().unwrap().floating_ips[0].clone();
    let name: FloatingIpName = "renamed".parse().unwrap();
    (known.clone(), FloatingIpSpec { name, ..known })
}

#[test]
fn an_address_is_renamed_after_its_owner_releases_it() {
    let mut cluster = Cluster::new(|_| {});
    let (_, renamed) = names(&cluster);
    let action = with(&cluster, std::slice::from_ref(&renamed));
    cluster.request(action).unwrap();
    assert!(
        cluster
            .core
            .state
            .spec
            .as_ref()
            .unwrap()
            .floating_ip(&renamed.name)
            .is_none(),
        "it is still held"
    );

    let took = cluster.run_until("the placement", |cluster| {
        cluster
            .core
            .state
            .owner(&renamed.name)
            .is_some_and(|o| !o.revoked)
    });
    assert!(
        took < cluster.wait(),
        "{took:?}: the owner reports its release"
    );
    assert_eq!(
        (cluster.owner(), cluster.core.state.pending_spec.as_ref()),
        (None, None)
    );
}

#[test]
fn a_changed_address_stays_at_its_owner() {
    let mut cluster = Cluster::new(|_| {});
    let before = cluster.owner().unwrap();
    let (mut moved, _) = names(&cluster);
    moved.address = "127.0.0.20".parse().ok();

    let action = with(&cluster, std::slice::from_ref(&moved));
    cluster.request(action).unwrap();
    cluster.run_until("the move", |cluster| {
        cluster
            .owner()
            .is_some_and(|owner| owner.token > before.token)
    });
    assert_eq!(cluster.owner_node(), Some(before.node));
    assert_eq!(
        cluster.core.state.spec.as_ref().unwrap().floating_ips,
        vec![moved].into()
    );
    cluster.run_until("the end of the move", Cluster::is_settled);
    assert_eq!(cluster.core.state.pending_spec, None);
}

/// A pending removal that is reverted is not carried out first.
#[test]
fn an_address_is_taken_out_and_brought_back_while_it_moves() {
    let mut cluster = Cluster::new(|_| {});
    let (known, _) = names(&cluster);
    cluster.silent.insert(GRA_1);
    cluster.run_until("the failover", |cluster| cluster.running().is_some());
    let without = with(&cluster, &[]);
    cluster.request(without).unwrap();
    cluster.run(Duration::from_millis(50));
    let back = with(&cluster, std::slice::from_ref(&known));
    cluster.request(back).unwrap();
    cluster.run_until("the next owner", Cluster::is_settled);
    assert_ne!(cluster.owner_node(), Some(GRA_1));
}

#[test]
fn an_address_whose_owner_is_silent_is_free_when_its_lease_has_ended() {
    let mut cluster = Cluster::new(|_| {});
    cluster.run(Duration::from_secs(1));
    cluster.silent.insert(GRA_1);
    let granted = cluster.granted_at;
    let action = with(&cluster, &[]);
    cluster.request(action).unwrap();
    cluster.run_until("the release", |cluster| cluster.owner().is_none());

    let took = cluster.since(granted);
    assert!(took >= cluster.wait(), "{took:?}, W = {:?}", cluster.wait());
    let moves = cluster
        .core
        .state
        .history
        .iter()
        .filter(|operation| operation.reason == Reason::Reconfigured);
    assert_eq!(moves.count(), 1, "the history is for moves");
}

#[test]
fn a_removed_address_does_not_affect_the_election_order() {
    let mut cluster = Cluster::new(|_| {});
    let (known, _) = names(&cluster);
    let mut second = known;
    second.name = "second".parse().unwrap();
    second.address = "127.0.0.20".parse().ok();

    let (first, _) = names(&cluster);
    let action = with(&cluster, &[first, second.clone()]);
    cluster.request(action).unwrap();
    cluster.run_until("both are placed", |cluster| {
        cluster.core.state.owner(&second.name).is_some()
    });

    let turn = |cluster: &Cluster, node| {
        let order = twinsite_controller::election_order(&cluster.core.state);
        order.iter().position(|other| *other == node).unwrap()
    };
    assert!(turn(&cluster, GRA_1) > 1, "its site owns both");

    let quiet = |cluster: &Cluster| {
        cluster
            .core
            .state
            .floating_ips
            .values()
            .all(|ip| ip.operation.is_none())
    };
    cluster.run_until("all is quiet", quiet);

    let action = with(&cluster, &[]);
    cluster.request(action).unwrap();
    cluster.run_until("both are free", |cluster| {
        cluster.core.state.pending_spec.is_none()
    });
    assert_eq!(
        turn(&cluster, GRA_1),
        0,
        "an unnamed address does not count"
    );
    assert_eq!(turn(&cluster, WITNESS), 4);
}
