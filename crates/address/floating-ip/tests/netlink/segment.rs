//! Frames between a standby, the owner and their neighbours.

use crate::holder::{self, HolderProcess};
use crate::hosts::{Hosts, hosts_or_return};
use crate::layers::run_concurrently;
use crate::{SOON, V4, V6, eth0, name};
use std::net::IpAddr;
use std::time::{Duration, Instant};
use twinsite_floating_ip::{NetworkReading, SegmentProbe, take_over};
use twinsite_test_support::time_limit;

/// Polls a probe on the standby until it has the wanted result.
fn wait_for(hosts: &Hosts, mut probe: SegmentProbe, wanted: bool) -> SegmentProbe {
    hosts.inside("b", move || {
        let deadline = Instant::now() + time_limit(SOON);
        while probe.poll() != Some(wanted) {
            assert!(Instant::now() < deadline, "frames pass: not {wanted}");
            std::thread::sleep(Duration::from_millis(100));
        }
        probe
    })
}

#[test]
fn a_standby_notices_that_its_port_has_left_the_network() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "a_standby_notices_that_its_port_has_left_the_network",
        &[V4, V6],
        |hosts, address| {
            let mut owner = HolderProcess::start(hosts, "a", address);
            owner.hold(1);
            hosts.inside("b", move || take_over(&name(), address, &eth0()).unwrap());

            let probe = wait_for(hosts, SegmentProbe::new(address, false, eth0()), true);
            assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));

            hosts.at("client", "ip link set port-b nomaster");
            wait_for(hosts, probe, false);
        },
    );
}

#[test]
fn an_owner_answers_a_neighbour_that_the_kernel_ignores() {
    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("an_owner_answers_a_neighbour_that_the_kernel_ignores");
    hosts.at("a", "sysctl -qw net.ipv4.conf.all.arp_ignore=2");
    hosts.at("a", "ip address delete 10.77.0.2/24 dev eth0");
    hosts.at("a", "ip route add 10.77.0.0/24 dev eth0");
    let mut owner = HolderProcess::start(&hosts, "a", V4);
    owner.hold(1);

    // An announcement resolves the entry too, but only a reply to the neighbour confirms it.
    let deadline = Instant::now() + time_limit(SOON);
    loop {
        hosts.at("client", &format!("ip neighbour replace {V4} dev br0 use"));
        std::thread::sleep(Duration::from_millis(200));
        let entry = hosts.at("client", &format!("ip neighbour show {V4}"));
        if entry.contains("REACHABLE") {
            break;
        }
        assert!(Instant::now() < deadline, "{entry}");
    }
}

#[test]
fn a_reply_by_a_private_route_does_not_take_that_of_the_clients() {
    let hosts = hosts_or_return!("a_reply_by_a_private_route_does_not_take_that_of_the_clients");
    let peer: IpAddr = "192.0.2.7".parse().unwrap();
    let takes_client_route = || {
        hosts.inside("a", move || {
            NetworkReading::default()
                .takes_client_route(V4, peer)
                .unwrap()
        })
    };

    hosts.at("a", "ip route add default via 10.77.0.1");
    assert!(takes_client_route());
    hosts.at("a", "ip route add 192.0.2.0/24 via 10.77.0.3");
    assert!(!takes_client_route());
}
