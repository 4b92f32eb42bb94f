//! The rules and routes of an address that a node no longer manages.

use crate::client_path::{add_second_interface, settled};
use crate::holder::{self, HolderProcess};
use crate::hosts::hosts_or_return;
use crate::layers::run_concurrently;
use crate::outside::{FrameKind, Watch};
use crate::{ALL_KINDS, SHARED, SOON, eth0, name};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};
use twinsite_floating_ip::{
    ClientPath, ReplyRoute, install_rules, installed_rules, remove_rules, route_replies,
};
use twinsite_model::FloatingIpName;

#[test]
fn rules_are_removed_only_after_the_release() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "rules_are_removed_only_after_the_release",
        &ALL_KINDS,
        |hosts, address| {
            let remove = || hosts.inside("a", move || remove_rules(&name(), address).unwrap());
            let mut holder = HolderProcess::start(hosts, "a", address);
            holder.hold(1);
            let whole = hosts.rules("a");
            assert!(!remove());
            assert_eq!(hosts.rules("a"), whole);
            holder.release();
            assert!(remove());
            // The same process can hold the address again.
            holder.hold(2);
            assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));
            holder.release();
            assert!(remove());
            holder.end();
            let rules = hosts.rules("a");
            assert!(!rules.contains(&address.to_string()), "{rules}");
            assert_eq!(
                rules.contains("twinsite-other-0"),
                SHARED.contains(&address),
                "{rules}"
            );

            let watch = Watch::start(hosts, address);
            hosts.at("a", &format!("ip address add {address} dev eth0"));
            watch.wait("another program can use it", hosts, |watch| {
                watch.seen(FrameKind::Answer) > 0
            });
            assert!(remove(), "a permanent address has no holder");
        },
    );
}

#[test]
fn a_removal_keeps_the_rules_of_other_addresses() {
    let hosts = hosts_or_return!("a_removal_keeps_the_rules_of_other_addresses");
    let ip = |n: u8| {
        (
            format!("ip-{n}").parse::<FloatingIpName>().unwrap(),
            IpAddr::from([10, 77, 1, n]),
        )
    };
    let install = |n| {
        hosts.inside("a", move || {
            install_rules(&ip(n).0, ip(n).1, &eth0()).unwrap();
        });
    };
    let remove =
        |n, of| assert!(hosts.inside("a", move || remove_rules(&ip(n).0, ip(of).1).unwrap()));

    // 16 and 160 share a table, and one address begins with the other.
    (1..=10).chain([160]).for_each(install);
    let before = hosts.rules("a");
    install(16);
    assert!(hosts.inside("a", installed_rules).contains(&ip(16)));

    remove(16, 16);
    assert_eq!(hosts.rules("a"), before);
    assert!(!hosts.inside("a", installed_rules).contains(&ip(16)));

    remove(1, 2);
    assert_eq!(
        hosts.rules("a"),
        before,
        "a table needs both the name and the address"
    );
    (1..=10).chain([160]).for_each(|n| remove(n, n));
    assert_eq!(hosts.at("a", "nft list ruleset"), "");
}

#[test]
fn the_removal_of_the_package_leaves_only_the_users_firewall() {
    let hosts = hosts_or_return!("the_removal_of_the_package_leaves_only_the_users_firewall");
    for number in 1..=12 {
        let name = format!("ip-{number}").parse().unwrap();
        let address = IpAddr::from([10, 77, 1, number]);
        hosts.inside("a", move || {
            install_rules(&name, address, &eth0()).unwrap();
        });
    }

    hosts.at("a", "nft add table inet twinsite_host");
    assert!(
        hosts.at("a", "nft list tables").contains("twinsite_12"),
        "a shared table"
    );

    hosts.at(
        "a",
        concat!(
            "sh ",
            env!("CARGO_MANIFEST_DIR"),
            "/../../../deploy/debian/postrm remove"
        ),
    );
    assert_eq!(
        hosts.at("a", "nft list tables").trim(),
        "table inet twinsite_host"
    );
}

/// The host's default route leaves by another interface, and the client is beyond the gateway.
#[test]
fn an_address_is_served_through_its_own_gateway() {
    if holder::run_if_child() {
        return;
    }

    let kinds = [
        [
            "-4",
            "203.0.113.10",
            "203.0.113.8/29",
            "203.0.113.14",
            "10.78.0.1",
            "198.51.100.7",
        ],
        [
            "-6",
            "2001:db8:1::10",
            "2001:db8:1::/64",
            "2001:db8:1::1",
            "fd78::1",
            "2001:db8:2::7",
        ],
    ];

    let test = "an_address_is_served_through_its_own_gateway";
    run_concurrently(
        test,
        &kinds,
        |hosts, [family, address, prefix, gateway, other_gateway, client]| {
            let ip = |host, command: String| hosts.at(host, &format!("ip {family} {command}"));
            let address: IpAddr = address.parse().unwrap();
            add_second_interface(hosts);
            ip("a", "address flush dev eth0 scope global".to_owned());
            ip("a", format!("route add default via {other_gateway}"));
            hosts.at("a", "sysctl -qw net.ipv4.conf.all.rp_filter=1");
            hosts.at("client", "nft add table inet router");
            hosts.at(
                "client",
                "nft add chain inet router in { type filter hook input priority 0 ; }",
            );
            hosts.at(
                "client",
                "nft add rule inet router in iifname far1 meta l4proto tcp drop",
            );
            for own in [gateway, client] {
                ip(
                    "client",
                    format!(
                        "address add {own} dev br0{}",
                        if address.is_ipv6() { " nodad" } else { "" }
                    ),
                );
            }
            ip("client", format!("route add {prefix} dev br0 src {client}"));
            let routing = || {
                ip("a", "rule".to_owned())
                    + &ip("a", "route show table all proto static".to_owned())
            };
            let before = routing();
            let route = ReplyRoute {
                address,
                interface: eth0(),
                prefix: prefix.parse().ok(),
                gateway: gateway.parse().unwrap(),
            };
            let apply = |wanted: &[ReplyRoute], managed: &[IpAddr]| {
                let wanted = wanted.to_vec();
                let managed = managed.iter().copied().collect::<BTreeSet<_>>();
                hosts.inside("a", move || route_replies(&wanted, &managed).unwrap());
            };
            let wanted = [route.clone()];

            let mut holder = HolderProcess::start(hosts, "a", address);
            holder.hold(1);
            assert_eq!(
                hosts.served_within(address, Duration::from_millis(600)),
                None
            );
            apply(&wanted, &[address]);
            assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));
            let whole = routing();
            for damage in [
                "rule delete priority 30000",
                "route flush table all proto static",
            ] {
                ip("a", damage.to_owned());
                assert_ne!(routing(), whole);
                apply(&wanted, &[address]);
                assert_eq!(routing(), whole);
            }

            // A container's network is reached directly, but the network of the host's default
            // route is not.
            let [own, container, length] = if address.is_ipv4() {
                ["172.17.0.1", "172.17.0.2", "16"]
            } else {
                ["fd17::1", "fd17::2", "64 nodad"]
            };
            ip(
                "a",
                format!(
                    "link add docker0 type veth peer name docker0 netns {}",
                    hosts.namespace("b")
                ),
            );
            for (host, own) in [("a", own), ("b", container)] {
                ip(host, "link set docker0 up".to_owned());
                ip(host, format!("address add {own}/{length} dev docker0"));
            }
            ip("b", format!("route add default via {own}"));
            apply(&wanted, &[address]);
            assert!(
                ip("a", format!("route get {container} from {address}")).contains("dev docker0")
            );
            drop(hosts.connect_silently_from("b", address));
            assert!(
                ip("a", format!("route get {other_gateway} from {address}"))
                    .contains(&format!("via {gateway}"))
            );
            ip("a", "link delete docker0".to_owned());
            apply(&wanted, &[address]);
            assert_eq!(routing(), whole);

            holder.release();
            apply(&wanted, &[address]);
            assert_eq!(
                settled(hosts, address, Some("eth0")),
                ClientPath::Good,
                "as a standby"
            );
            hosts.at("client", "ip link set port-a down");
            let deadline = Instant::now() + SOON;
            while !matches!(settled(hosts, address, None), ClientPath::NoCarrier(_)) {
                assert!(
                    Instant::now() < deadline,
                    "the path follows the address's own route"
                );
                sleep(Duration::from_millis(20));
            }
            hosts.at("client", "ip link set port-a up");

            apply(&[], &[]);
            assert_eq!(
                routing().lines().count(),
                whole.lines().count(),
                "the routes of other nodes stay"
            );
            apply(
                &[ReplyRoute {
                    prefix: None,
                    ..route
                }],
                &[address],
            );
            assert_eq!(
                routing().lines().count(),
                whole.lines().count() - 1,
                "a change replaces the table"
            );
            apply(&[], &[address]);
            assert_eq!(routing(), before);
        },
    );
}
