//! Connections and address conflicts when an owner is lost or a new one starts.

use crate::holder::{self, HolderProcess};
use crate::hosts::{Hosts, hosts_or_return};
use crate::layers::run_concurrently;
use crate::outside::{FrameKind, Watch};
use crate::{SOON, UNBLOCK_WINDOW_MAX, V4, V6, eth0, name};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::time::{Duration, Instant};
use twinsite_floating_ip::{HostFinding, preflight_check, take_over};
use twinsite_test_support::{skip, time_limit};

/// Time within which a client notices. The second tickle round comes 0.7 s after the first.
const AT_ONCE: Duration = Duration::from_secs(1);
/// Time after which all tickle rounds and the first conflict probes are over.
const ALL_SAID: Duration = Duration::from_millis(3_500);

/// Returns how an idle client's connection ends within this time, if it does.
fn ends(client: &mut TcpStream, timeout: Duration) -> Option<ErrorKind> {
    client.set_read_timeout(Some(timeout)).unwrap();
    match client.read(&mut [0]) {
        Ok(0) => Some(ErrorKind::UnexpectedEof),
        Ok(_) => panic!("the host is silent"),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => None,
        Err(error) => Some(error.kind()),
    }
}

/// Disconnects the owner of an idle connection, and returns the client's error after another host
/// takes over.
fn error_after_takeover(hosts: &Hosts, address: IpAddr, is_told: bool) -> Option<ErrorKind> {
    let mut a = HolderProcess::start(hosts, "a", address);
    let mut b = HolderProcess::start(hosts, "b", address);
    a.hold(1);
    let mut client = hosts.connect_silently(address);
    hosts.set_cut("a", true);
    if is_told {
        let [seen] = a.clients()[..] else {
            panic!("one client, please")
        };
        assert_eq!(seen, client.local_addr().unwrap());
        b.add_stale_client(seen);
    }

    b.hold(2);
    let heard = ends(
        &mut client,
        if is_told {
            time_limit(AT_ONCE)
        } else {
            ALL_SAID
        },
    );
    assert_eq!(hosts.served_within(address, SOON), Some("b".to_owned()));

    b.release();
    a.release();
    hosts.set_cut("a", false);
    heard
}

#[test]
fn clients_of_a_silent_owner_are_reset_immediately() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "clients_of_a_silent_owner_are_reset_immediately",
        &[V4, V6],
        |hosts, address| {
            assert_eq!(
                error_after_takeover(hosts, address, true),
                Some(ErrorKind::ConnectionReset),
                "{address}"
            );
            assert_eq!(
                error_after_takeover(hosts, address, false),
                None,
                "{address}: only a tickle would inform the client"
            );
        },
    );
}

/// Most home clients are behind a NAT router, which tracks sequence numbers that the new owner does
/// not know.
#[test]
fn a_client_behind_a_router_is_reset_too() {
    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("a_client_behind_a_router_is_reset_too");
    if let Err(why) = hosts.add_home() {
        return skip(&why);
    }

    // Initial sequence numbers are random.
    for round in 0..6 {
        let mut a = HolderProcess::start(&hosts, "a", V4);
        let mut b = HolderProcess::start(&hosts, "b", V4);
        a.hold(1);
        let mut client = hosts.connect_silently_from("home", V4);
        let [seen] = a.clients()[..] else {
            panic!("one client, please")
        };

        assert_ne!(
            seen.ip(),
            client.local_addr().unwrap().ip(),
            "its router's address is seen"
        );

        hosts.set_cut("a", true);
        b.add_stale_client(seen);
        b.hold(2);
        assert_eq!(
            ends(&mut client, time_limit(AT_ONCE)),
            Some(ErrorKind::ConnectionReset),
            "round {round}"
        );

        b.release();
        a.release();
        hosts.set_cut("a", false);
    }
}

/// A client that has reconnected to the new owner with the same ports is not disturbed.
#[test]
fn a_connection_that_is_served_outlives_its_tickles() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "a_connection_that_is_served_outlives_its_tickles",
        &[V4, V6],
        |hosts, address| {
            let mut a = HolderProcess::start(hosts, "a", address);
            a.hold(1);
            let earlier = hosts.connect_silently(address);
            let from = earlier.local_addr().unwrap();
            drop(earlier);
            a.add_stale_client(from);

            // A new holding period starts the tickle rounds. The second one comes after the client
            // has reconnected.
            a.hold(2);
            let mut client = hosts.connect_silently_by(from.port(), address);
            assert_eq!(ends(&mut client, ALL_SAID), None, "{address}");

            a.reset();
            assert_eq!(
                ends(&mut client, SOON),
                Some(ErrorKind::ConnectionReset),
                "{address}"
            );
        },
    );
}

/// The kernel keeps retransmitting a killed process's data, which would arrive under the next
/// token.
#[test]
fn data_of_an_earlier_incarnation_is_never_sent() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "data_of_an_earlier_incarnation_is_never_sent",
        &[V4, V6],
        |hosts, address| {
            let mut a = HolderProcess::start(hosts, "a", address);
            a.hold(1);
            let mut client = hosts.connect_silently(address);

            // The data is dropped, and the killed process leaves it to the kernel.
            hosts.at("a", "nft add table inet void");
            hosts.at(
                "a",
                "nft add chain inet void out { type filter hook output priority 0 ; policy drop \
                 ; }",
            );
            a.send_byte();
            a.kill();

            let left = || {
                let of = if address.is_ipv6() {
                    format!("[{address}]")
                } else {
                    address.to_string()
                };
                let command = format!("ss --tcp --numeric --no-header state connected src {of}");
                hosts.at("a", &command).lines().count()
            };
            assert_eq!(
                left(),
                1,
                "{address}: {}",
                hosts.at("a", "ss --tcp --numeric --all")
            );

            std::thread::sleep(UNBLOCK_WINDOW_MAX);
            let mut again = HolderProcess::start(hosts, "a", address);
            again.hold(2);
            assert_eq!(left(), 0, "{address}");

            hosts.at("a", "nft delete table inet void");
            // The kernel would have retransmitted within this time.
            assert_eq!(ends(&mut client, ALL_SAID), None, "{address}");
            assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));
            again.release();
        },
    );
}

/// Thousands of them would delay the next hold.
#[test]
fn a_start_destroys_stale_connections() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "a_start_destroys_stale_connections",
        &[V4, V6],
        |hosts, address| {
            let mut a = HolderProcess::start(hosts, "a", address);
            a.hold(1);
            let _client = hosts.connect_silently(address);
            hosts.set_cut("a", true);
            a.kill();

            let unacknowledged = || {
                hosts
                    .at("a", "ss --tcp --no-header state fin-wait-1")
                    .lines()
                    .count()
            };
            assert_eq!(unacknowledged(), 1, "{address}");
            hosts.inside("a", move || take_over(&name(), address, &eth0()).unwrap());
            assert_eq!(unacknowledged(), 0, "{address}");
        },
    );
}

/// A node that has lost its lease resets its connections while blocked, even if its rules were
/// flushed.
#[test]
fn connections_of_a_lost_address_end_in_silence() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "connections_of_a_lost_address_end_in_silence",
        &[V4, V6],
        |hosts, address| {
            let watch = Watch::start(hosts, address);
            let mut a = HolderProcess::start(hosts, "a", address);

            for (round, flushed) in [(0, false), (1, true)] {
                a.hold_with(2 * round + 1, holder::LEASE);
                let mut client = hosts.connect_silently(address);
                // Unread data turns any close into a reset.
                client.write_all(b"unread").unwrap();
                a.freeze();
                let frozen = Instant::now();
                if flushed {
                    hosts.at("a", "nft flush ruleset");
                }
                std::thread::sleep(
                    (holder::LEASE + UNBLOCK_WINDOW_MAX).saturating_sub(frozen.elapsed()),
                );
                a.thaw();
                a.close();
                let blocked_at = Instant::now();
                a.reset();
                a.release();
                assert_eq!(
                    ends(&mut client, Duration::from_millis(300)),
                    None,
                    "{address}: the client was informed"
                );
                let seen = watch.seen_after(FrameKind::Anything, blocked_at);
                assert_eq!(seen, 0, "{address}, its rules flushed: {flushed}");

                // While the address is unblocked, the client does receive the reset.
                a.hold(2 * round + 2);
                let mut client = hosts.connect_silently(address);
                a.reset();
                assert_eq!(
                    ends(&mut client, SOON),
                    Some(ErrorKind::ConnectionReset),
                    "{address}"
                );
                a.release();
            }
        },
    );
}

#[test]
fn a_foreign_host_with_the_address_is_detected() {
    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("a_foreign_host_with_the_address_is_detected");
    let foreign_host = hosts
        .at("b", "cat /sys/class/net/eth0/address")
        .trim()
        .to_owned();

    for (address, by_hand) in [(V4, format!("{V4}/32")), (V6, format!("{V6}/128 nodad"))] {
        let mut a = HolderProcess::start(&hosts, "a", address);
        hosts.at("b", &format!("ip address add {by_hand} dev eth0"));
        let found = hosts.inside("a", move || {
            preflight_check(
                address,
                &eth0(),
                twinsite_floating_ip::ExpectedHolder::NoHost,
            )
        });
        let is_said =
            |finding: &HostFinding| finding.what.contains(&foreign_host) && !finding.forbids;
        assert!(
            found.iter().any(is_said),
            "{address}: before it is held: {found:?}"
        );
        a.hold(1);
        let deadline = Instant::now() + SOON;
        while a.conflicting_host() != foreign_host {
            assert!(
                Instant::now() < deadline,
                "{address}: {} answers",
                a.conflicting_host()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        a.release();
        hosts.at(
            "b",
            &format!("ip address del {} dev eth0", by_hand.replace(" nodad", "")),
        );

        // A node that held the address a moment ago is not a conflict.
        let mut b = HolderProcess::start(&hosts, "b", address);
        b.hold(2);
        assert_eq!(hosts.served_within(address, SOON), Some("b".to_owned()));
        b.release();
        a.hold(3);
        let since = Instant::now();
        while since.elapsed() < ALL_SAID {
            assert_eq!(a.conflicting_host(), "nobody", "{address}");
            std::thread::sleep(Duration::from_millis(20));
        }
        a.release();
    }
}
