//! Real processes, judged by what clients and operators get.

use crate::PROCESSORS;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use twinsite_api::v1;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_model::{MoveKind, NodeName, Profile};
use twinsite_tests::{
    TestCluster, http_get, http_ok, owner, retry, run_drill, smallest_shape, wait_until,
};

const SOON: Duration = Duration::from_secs(20);

/// Runs a test with a witness, and with one node and two meeting instances at each site.
fn with_cluster(test: impl AsyncFnOnce(&mut TestCluster)) {
    let _exclusive = PROCESSORS.write();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let shape = ClusterShape {
            instances_per_site: 2,
            ..smallest_shape()
        };
        let mut lab = TestCluster::start_shaped(StoreChoice::Embedded, Profile::Wan, shape).await;
        test(&mut lab).await;
        lab.stop().await;
    });
}

fn owner_and_standby(lab: &TestCluster) -> (NodeName, NodeName) {
    let status = lab.wait("an owner", SOON, |status| owner(status).is_some());
    let owner: NodeName = owner(&status).unwrap().parse().unwrap();

    let mut nodes = lab.cluster.layout().nodes.iter();
    let standby = nodes
        .find(|node| node.kind.may_own() && node.name != owner)
        .unwrap();
    (owner, standby.name.clone())
}

fn body(response: &str) -> Value {
    let (_, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    serde_json::from_str(body).unwrap_or_default()
}

/// Returns the instance that serves a new connection from this client address.
async fn instance_for(client: IpAddr, floating: SocketAddr) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((client, 0).into()).unwrap();
    let mut stream = socket.connect(floating).await.unwrap();
    stream
        .write_all(b"GET /rooms HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();

    let mut response = String::new();
    tokio::time::timeout(SOON, stream.read_to_string(&mut response))
        .await
        .unwrap()
        .unwrap();
    body(&response)["instance"]
        .as_str()
        .unwrap_or_else(|| panic!("{response}"))
        .to_owned()
}

/// Waits until a node owns the address, clients are served, and the instances of its site announce
/// the floating IP.
fn wait_until_served_by(lab: &TestCluster, node: &NodeName) {
    let layout = lab.cluster.layout();
    lab.wait("the owner", SOON, |status| {
        owner(status).as_deref() == Some(node.as_str())
    });
    wait_until("a response", SOON, || http_ok(layout.floating, "/health"));
    wait_for_announcement(lab, node, layout.floating.ip());
}

/// Waits until the instances at the site of a node have this `announcedIp`.
fn wait_for_announcement(lab: &TestCluster, node: &NodeName, address: IpAddr) {
    let layout = lab.cluster.layout();
    let site = &layout.node(node).unwrap().site;
    for instance in layout
        .instances
        .iter()
        .filter(|instance| instance.site == *site)
    {
        retry("the announcement", SOON, || {
            let response = http_get(instance.address, "/announced").unwrap_or_default();
            if body(&response)["announcedIp"] == address.to_string() {
                Ok(())
            } else {
                Err(response)
            }
        });
    }
}

#[test]
fn each_client_address_keeps_its_instance() {
    with_cluster(async |lab| {
        let floating = lab.cluster.layout().floating;
        let mut used = BTreeSet::new();
        for network in 1..=32 {
            let client = Ipv4Addr::new(127, 0, network, 9).into();
            let instance = instance_for(client, floating).await;
            assert_eq!(instance_for(client, floating).await, instance, "{client}");
            used.insert(instance);
        }
        assert!(used.len() > 1, "all clients share {used:?}");
    });
}

#[test]
fn the_other_site_takes_over_from_a_lost_host() {
    with_cluster(async |lab| {
        let (owner, standby) = owner_and_standby(lab);
        wait_until_served_by(lab, &owner);

        // No guardian reports the loss, so the standby must wait for the lease.
        let host = [
            ProcessName::Guardian(owner.clone()),
            ProcessName::Node(owner),
        ];
        lab.cluster.kill_all(&host).await.unwrap();

        wait_until_served_by(lab, &standby);
    });
}

#[test]
fn a_switchover_by_grpc_moves_the_address_and_announced_ip() {
    with_cluster(async |lab| {
        let layout = lab.cluster.layout();
        let client = lab.client(&layout.nodes);
        let (owner, standby) = owner_and_standby(lab);
        wait_until_served_by(lab, &owner);

        let request = v1::Move {
            to: Some(v1::r#move::To::Node(standby.to_string())),
            ..v1::Move::default()
        };
        client.move_ip(MoveKind::Switchover, request).await.unwrap();

        wait_until_served_by(lab, &standby);
        wait_for_announcement(
            lab,
            &owner,
            layout.site_address(&layout.node(&owner).unwrap().site),
        );
        let state = client.state().await.unwrap().state.unwrap();
        assert_eq!(
            state.floating_ips[0].owner.as_ref().unwrap().node_name,
            standby.as_str()
        );
    });
}

#[test]
fn a_drill_kills_the_owner_and_finds_no_double_answer() {
    let _exclusive = PROCESSORS.write();
    run_drill("owner-killed", &["--embedded"]);
}
