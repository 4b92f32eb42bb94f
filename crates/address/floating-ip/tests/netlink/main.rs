//! Floating IPs in a real kernel: hosts are network namespaces, joined by a bridge in the clients'
//! namespace. Needs root, `ip` (iproute2) and `nft`; skipped tests are reported.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test's helpers end the test"
)]

mod client_path;
mod holder;
mod hosts;
mod layers;
mod listing;
mod many;
mod measured;
mod media;
mod outside;
mod removal;
mod repair;
mod segment;
mod takeover;

use holder::HolderProcess;
use hosts::hosts_or_return;
use outside::{FrameKind, Watch};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};
use twinsite_floating_ip::{UNBLOCK_WINDOW_MAX, take_over};
use twinsite_model::{FloatingIpName, InterfaceName};
use twinsite_test_support::time_limit;

const V4: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 100));
const V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100));
/// The holder of these addresses puts their rules into shared tables.
const SHARED: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(10, 77, 0, 101)),
    IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x101)),
];
/// Both families, in own and in shared tables.
const ALL_KINDS: [IpAddr; 4] = [V4, V6, SHARED[0], SHARED[1]];
/// Tolerance for kernel ticks.
const GRANULARITY: Duration = Duration::from_millis(20);
/// A timeout that no passing test reaches. It is shorter than the interval between periodic
/// announcements.
const SOON: Duration = Duration::from_secs(20);

fn name() -> FloatingIpName {
    FloatingIpName::new("public").unwrap()
}

fn eth0() -> InterfaceName {
    InterfaceName::new("eth0").unwrap()
}

#[test]
fn an_address_is_held_announced_and_released() {
    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("an_address_is_held_announced_and_released");
    hosts.at("a", "nft add table inet others");
    hosts.at(
        "a",
        "nft add chain inet others in { type filter hook input priority 0 ; }",
    );
    hosts.at("a", "nft add rule inet others in counter");

    let others = hosts.at("a", "nft -s list table inet others");
    for address in [V4, V6] {
        let watch = Watch::start(&hosts, address);
        let mut holder = HolderProcess::start(&hosts, "a", address);
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(
            watch.seen(FrameKind::Anything),
            0,
            "{address}: it is dark before it is held"
        );

        holder.hold(1);
        watch.wait("it answers", &hosts, |watch| {
            watch.seen(FrameKind::Answer) > 0
        });
        watch.wait("the address is announced", &hosts, |watch| {
            watch.seen(FrameKind::Announcement) > 0
        });
        assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));
        assert!(
            hosts
                .at("a", "ip address show dev eth0")
                .contains(&address.to_string())
        );

        holder.release();
        let after = Instant::now();
        std::thread::sleep(Duration::from_millis(200));
        assert_eq!(
            watch.seen_after(FrameKind::Anything, after),
            0,
            "{address}: no packet follows the release"
        );
        assert!(
            !hosts
                .at("a", "ip address show dev eth0")
                .contains(&address.to_string())
        );

        holder.end();
        assert!(
            !hosts.at("a", "nft list ruleset").contains("elements"),
            "{address}: the rules stay, dark"
        );
    }

    assert_eq!(
        hosts.at("a", "nft -s list table inet others"),
        others,
        "others' rules are left alone"
    );
}

#[test]
fn clients_follow_a_takeover_immediately() {
    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("clients_follow_a_takeover_immediately");
    hosts.keep_neighbours();
    for address in [V4, V6] {
        let mut a = HolderProcess::start(&hosts, "a", address);
        let mut b = HolderProcess::start(&hosts, "b", address);
        for epoch in [1, 3, 5] {
            a.hold(epoch);
            assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));
            a.release();
            b.hold(epoch + 1);

            let held = Instant::now();
            // The clients' neighbour tables still point to the other host.
            assert_eq!(hosts.served_within(address, SOON), Some("b".to_owned()));

            let gap = held.elapsed();
            assert!(
                gap < time_limit(Duration::from_millis(500)),
                "{address}: clients found it after {gap:?}"
            );
            b.release();
        }
    }
}

#[test]
fn an_expired_lease_blocks_the_address() {
    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("an_expired_lease_blocks_the_address");
    for address in [V4, V6] {
        let watch = Watch::start(&hosts, address);
        let mut holder = HolderProcess::start(&hosts, "a", address);
        let until = holder.hold_once(1, holder::LEASE);
        watch.wait("it answers", &hosts, |watch| {
            watch.seen(FrameKind::Answer) > 0
        });
        std::thread::sleep(
            until.saturating_duration_since(Instant::now()) + Duration::from_millis(300),
        );

        let last = watch.last(FrameKind::Anything).unwrap();
        assert!(
            last <= until + GRANULARITY,
            "{address}: it spoke {:?} after its lease",
            last - until
        );
    }
}

#[test]
fn removed_rules_are_restored() {
    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("removed_rules_are_restored");
    let damages = [
        "nft flush ruleset",
        "nft flush table inet twinsite-public",
        "nft flush chain inet twinsite-public gate-out",
        "nft delete table inet twinsite-public",
        "nft add table inet twinsite-public { flags dormant ; }",
        "nft insert rule inet twinsite-public out accept",
    ];

    for address in [V4, V6] {
        let mut holder = HolderProcess::start(&hosts, "a", address);
        holder.hold(1);
        let whole = hosts.rules("a");
        for damage in damages {
            hosts.at("a", damage);
            let deadline = Instant::now() + SOON;
            while hosts.rules("a") != whole {
                assert!(
                    Instant::now() < deadline,
                    "{address}: after `{damage}`: {}",
                    hosts.rules("a")
                );
                std::thread::sleep(Duration::from_millis(10));
            }

            assert_eq!(
                hosts.served_within(address, SOON),
                Some("a".to_owned()),
                "after `{damage}`"
            );
        }
    }
}

/// A killed holder leaves the address on the interface, unblocked for one more window.
#[test]
fn leftovers_of_a_killed_holder_are_removed() {
    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("leftovers_of_a_killed_holder_are_removed");
    for address in ALL_KINDS {
        let watch = Watch::start(&hosts, address);
        let mut holder = HolderProcess::start(&hosts, "a", address);
        holder.hold(1);
        watch.wait("it answers", &hosts, |watch| {
            watch.seen(FrameKind::Answer) > 0
        });
        holder.kill();
        hosts.inside("a", move || {
            twinsite_floating_ip::clear(&name(), address, &eth0()).unwrap();
        });
        let cleared = Instant::now();
        assert!(
            !hosts
                .at("a", "ip address show dev eth0")
                .contains(&address.to_string())
        );
        std::thread::sleep(UNBLOCK_WINDOW_MAX + GRANULARITY);
        assert_eq!(watch.seen_after(FrameKind::Anything, cleared), 0);

        // The next incarnation starts with the address blocked, regardless of the cleanup.
        let mut holder = HolderProcess::start(&hosts, "a", address);
        holder.hold(2);
        watch.wait("it answers again", &hosts, |watch| {
            watch.seen_after(FrameKind::Answer, cleared) > 0
        });
    }
}

#[test]
fn a_missing_prerequisite_is_reported_in_one_line() {
    if holder::run_if_child() {
        return;
    }
    let hosts = hosts_or_return!("a_missing_prerequisite_is_reported_in_one_line");
    let error = hosts.inside("a", || {
        take_over(&name(), V4, &InterfaceName::new("eth7").unwrap())
            .unwrap_err()
            .to_string()
    });
    assert_eq!(
        error,
        "10.77.0.100 on `eth7`: this host has no interface `eth7`; `ip link` lists what it has"
    );

    hosts.at("a", &format!("ip address add {V4}/24 dev lo"));
    let error = hosts.inside("a", || {
        take_over(&name(), V4, &eth0()).unwrap_err().to_string()
    });
    assert!(error.contains("another interface of this host"), "{error}");
    hosts.at("a", &format!("ip address del {V4}/24 dev lo"));
    hosts.inside("a", || take_over(&name(), V4, &eth0()).unwrap());
}
