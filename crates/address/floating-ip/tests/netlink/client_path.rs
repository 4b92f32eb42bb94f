//! The path to clients, as an owner and a standby see it. The clients' namespace is the gateway.

use crate::holder::{self, HolderProcess};
use crate::hosts::{Hosts, hosts_or_return};
use crate::layers::run_concurrently;
use crate::outside::{FrameKind, Watch};
use crate::{SOON, V4, V6};
use std::net::IpAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};
use twinsite_floating_ip::{ClientPath, client_path, host_networks, is_beyond_router};

/// Longest time until a silent gateway shows, with room for a busy machine.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn path(hosts: &Hosts, address: IpAddr, interface: Option<&'static str>) -> ClientPath {
    hosts.inside("a", move || client_path(address, interface))
}

/// Returns the first state that is not pending.
pub(crate) fn settled(
    hosts: &Hosts,
    address: IpAddr,
    interface: Option<&'static str>,
) -> ClientPath {
    let deadline = Instant::now() + GATEWAY_TIMEOUT;
    loop {
        match path(hosts, address, interface) {
            ClientPath::Unknown if Instant::now() < deadline => sleep(Duration::from_millis(20)),
            state => return state,
        }
    }
}

/// Returns the command `ip` for the address's family, and the gateway.
const fn family(address: IpAddr) -> (&'static str, &'static str) {
    if address.is_ipv4() {
        ("ip -4", "10.77.0.1")
    } else {
        ("ip -6", "fd77::1")
    }
}

/// Gives host `a` a second network, in which `far1` is the other end of its cable.
pub(crate) fn add_second_interface(hosts: &Hosts) {
    hosts.at(
        "a",
        &format!(
            "ip link add eth1 type veth peer name far1 netns {}",
            hosts.namespace("client")
        ),
    );

    for (host, interface, last) in [("a", "eth1", 2), ("client", "far1", 1)] {
        hosts.at(host, &format!("ip link set {interface} up"));
        hosts.at(
            host,
            &format!("ip address add 10.78.0.{last}/24 dev {interface}"),
        );
        hosts.at(
            host,
            &format!("ip address add fd78::{last}/64 dev {interface} nodad"),
        );
    }
}

#[test]
fn a_lost_route_or_carrier_is_named() {
    run_concurrently(
        "a_lost_route_or_carrier_is_named",
        &[V4, V6],
        |hosts, address| {
            let (ip, gateway) = family(address);
            let on_eth0 = || settled(hosts, address, Some("eth0"));
            assert!(
                matches!(on_eth0(), ClientPath::NoRoute(text) if text.contains("add a default route"))
            );
            hosts.at("a", &format!("{ip} route add default via {gateway}"));
            assert_eq!(on_eth0(), ClientPath::Good);
            assert_eq!(settled(hosts, address, None), ClientPath::Good);

            hosts.at("client", "ip link set port-a down");
            let no_carrier =
                "the interface `eth0` has no carrier: check its cable and its switch port";
            assert_eq!(
                path(hosts, address, Some("lo")),
                ClientPath::NoRoute(no_carrier.to_owned())
            );
            for interface in [Some("eth0"), None] {
                assert_eq!(
                    path(hosts, address, interface),
                    ClientPath::NoCarrier(no_carrier.to_owned())
                );
            }
            hosts.at("client", "ip link set port-a up");
            assert_eq!(on_eth0(), ClientPath::Good);
            hosts.at("a", "ip link set eth0 down");
            assert!(matches!(on_eth0(), ClientPath::NoCarrier(text) if text.contains("is down")));
            let missing = path(hosts, address, Some("eth7"));
            assert!(
                matches!(missing, ClientPath::NoCarrier(text) if text.contains("no interface `eth7`"))
            );
        },
    );
}

#[test]
fn a_standby_follows_routing_rules_like_an_owner() {
    let kinds = [(V4, false), (V4, true), (V6, false), (V6, true)];
    run_concurrently(
        "a_standby_follows_routing_rules_like_an_owner",
        &kinds,
        |hosts, (address, is_owner)| {
            let (ip, gateway) = family(address);
            if is_owner {
                hosts.at("a", &format!("ip address add {address} dev eth0"));
            }

            let steps = [
                (format!("route add default via {gateway} table 1000"), false),
                (
                    format!("rule add from {gateway} lookup 1000 priority 90"),
                    false,
                ),
                (
                    format!("rule add from {address} fwmark 7 lookup 1000 priority 91"),
                    false,
                ),
                (
                    format!(
                        "rule add from {address} lookup 1000 suppress_prefixlength 0 priority 92"
                    ),
                    false,
                ),
                (
                    format!("rule add from {address} lookup 1000 priority 100"),
                    true,
                ),
                (
                    format!("rule add from {address} prohibit priority 50"),
                    false,
                ),
                (
                    format!("rule add from {address} goto 100 priority 40"),
                    true,
                ),
                (format!("route add default via {gateway}"), true),
                (
                    "route replace blackhole default table 1000".to_owned(),
                    false,
                ),
                ("route replace throw default table 1000".to_owned(), true),
            ];

            for (command, has_route) in steps {
                hosts.at("a", &format!("{ip} {command}"));
                let state = settled(hosts, address, Some("eth0"));
                let is_right = if has_route {
                    state == ClientPath::Good
                } else {
                    matches!(state, ClientPath::NoRoute(_))
                };
                assert!(
                    is_right,
                    "{address}, owner {is_owner}, after `{command}`: {state:?}"
                );
            }
        },
    );
}

#[test]
fn a_second_interface_counts_as_the_kernel_uses_it() {
    run_concurrently(
        "a_second_interface_counts_as_the_kernel_uses_it",
        &[V4, V6],
        |hosts, address| {
            let (ip, gateway) = family(address);
            let second = gateway.replace("77", "78");
            add_second_interface(hosts);
            hosts.at(
                "a",
                "sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=2",
            );
            hosts.at("a", &format!("{ip} route add default via {second}"));
            assert_eq!(settled(hosts, address, Some("eth0")), ClientPath::Good);
            hosts.at("a", "sysctl -qw net.ipv4.conf.eth0.rp_filter=1");
            let state = settled(hosts, address, Some("eth0"));
            assert_eq!(
                matches!(state, ClientPath::NoRoute(text) if text.contains("`rp_filter`")),
                address.is_ipv4()
            );

            hosts.at(
                "a",
                &format!("{ip} route replace default nexthop via {second} nexthop via {gateway}"),
            );
            hosts.at("client", "ip link set far1 down");
            assert_eq!(
                settled(hosts, address, None),
                ClientPath::Good,
                "one next hop works"
            );
            hosts.at("client", "ip link set port-a down");
            assert!(matches!(
                settled(hosts, address, None),
                ClientPath::NoCarrier(_)
            ));
        },
    );
}

#[test]
fn an_idle_host_notices_a_silent_gateway() {
    run_concurrently(
        "an_idle_host_notices_a_silent_gateway",
        &[V4, V6],
        |hosts, address| {
            let (ip, gateway) = family(address);
            let state = || path(hosts, address, Some("eth0"));
            let wait_for = |wanted: &dyn Fn(&ClientPath) -> bool| {
                let deadline = Instant::now() + GATEWAY_TIMEOUT;
                while !wanted(&state()) {
                    assert!(Instant::now() < deadline, "{address}: {:?}", state());
                    sleep(Duration::from_millis(100));
                }
            };
            hosts.at("a", &format!("{ip} route add default via {gateway}"));
            assert_eq!(settled(hosts, address, Some("eth0")), ClientPath::Good);
            // or the detached port would answer
            hosts.at("client", "sysctl -qw net.ipv4.conf.all.arp_ignore=1");
            hosts.set_cut("a", true);
            wait_for(
                &|state| matches!(state, ClientPath::GatewaySilent(text) if text.contains(gateway)),
            );
            let silent = state();
            let since = Instant::now();
            // The kernel's entry goes through both of its unresolved states in this time.
            while since.elapsed() < Duration::from_millis(3_500) {
                assert_eq!(state(), silent);
                sleep(Duration::from_millis(100));
            }
            hosts.set_cut("a", false);
            wait_for(&|state| *state == ClientPath::Good);

            hosts.at(
                "a",
                &format!(
                    "ip neighbour replace {gateway} dev eth0 lladdr 02:00:00:00:00:07 nud permanent"
                ),
            );
            assert_eq!(state(), ClientPath::Good);
            assert!(
                hosts
                    .at("a", &format!("ip neighbour show {gateway}"))
                    .contains("PERMANENT")
            );
        },
    );
}

/// The host's address is outside the gateway's network. Only a lenient router answers such a
/// sender.
#[test]
fn a_gateway_is_silent_only_to_a_sender_that_it_has_answered() {
    let test = "a_gateway_is_silent_only_to_a_sender_that_it_has_answered";
    run_concurrently(
        test,
        &["standby", "former owner", "lenient"],
        |hosts, case| {
            let state = || path(hosts, [203, 0, 113, 10].into(), Some("eth0"));
            let shows_silence = |seconds| {
                (0..seconds * 5).any(|_| {
                    sleep(Duration::from_millis(200));
                    matches!(state(), ClientPath::GatewaySilent(_))
                })
            };
            hosts.at("client", "ip address add 203.0.113.14/29 dev br0");
            hosts.at("a", "ip route add default via 203.0.113.14 dev eth0 onlink");
            if case == "former owner" {
                hosts.at("a", "ip address add 203.0.113.10/32 dev eth0");
            }
            assert!(case == "standby" || !shows_silence(5));

            hosts.at("client", "sysctl -qw net.ipv4.conf.all.arp_ignore=2");
            if case == "former owner" {
                hosts.at("a", "ip address delete 203.0.113.10/32 dev eth0");
                state(); // the entry is still confirmed
            }
            hosts.at("a", "ip neighbour flush dev eth0");
            assert_eq!(shows_silence(5), case == "lenient", "{case}");
        },
    );
}

#[test]
fn a_host_knows_its_addresses_and_its_segment() {
    let hosts = hosts_or_return!("a_host_knows_its_addresses_and_its_segment");
    let is_beyond =
        |address: &'static str| hosts.inside("a", || is_beyond_router(address.parse().unwrap()));
    assert_eq!(["192.0.2.7", "2001:db8::7"].map(is_beyond), [None; 2]);
    hosts.at("a", "ip route add default via 10.77.0.1");
    hosts.at("a", "ip route add default via fd77::1");
    assert_eq!(["192.0.2.7", "2001:db8::7"].map(is_beyond), [Some(true); 2]);
    assert_eq!(
        ["10.77.0.9", "fd77::9", "10.77.0.2", "127.0.0.9"].map(is_beyond),
        [Some(false); 4]
    );
    assert_eq!(
        path(&hosts, [127, 0, 0, 9].into(), None),
        ClientPath::Unknown
    );

    hosts.at("a", "ip address add 10.79.0.2 peer 10.79.0.1 dev eth0");
    let local = hosts.inside("a", || {
        host_networks()
            .into_iter()
            .map(|(address, _)| address)
            .collect::<Vec<_>>()
    });
    let has = |address: &str| local.contains(&address.parse().unwrap());
    assert_eq!(
        ["10.77.0.2", "fd77::2", "10.79.0.2", "10.79.0.1"].map(has),
        [true, true, true, false]
    );
}

#[test]
fn the_owner_announces_again_when_its_link_returns() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "the_owner_announces_again_when_its_link_returns",
        &[V4, V6],
        |hosts, address| {
            hosts.keep_neighbours();
            let watch = Watch::start(hosts, address);
            let mut holder = HolderProcess::start(hosts, "a", address);
            holder.hold(1);
            // After the first announcements, the next one is 30 s away.
            sleep(Duration::from_millis(5_500));
            hosts.at("client", "ip link set port-a down");
            let returned = Instant::now();
            hosts.at("client", "ip link set port-a up");
            watch.wait("it announces", hosts, |watch| {
                watch.seen_after(FrameKind::Announcement, returned) > 0
            });
            assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));

            sleep(Duration::from_millis(5_500));
            hosts.at("a", "ip link delete eth0");
            hosts.connect_host("a").unwrap();
            // The client still has the hardware address of the old interface.
            assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));
        },
    );
}
